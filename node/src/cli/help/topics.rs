//! What the help says besides the texts of the flags: groups, summaries and examples.

/// A command in the help.
pub(super) struct Topic {
    pub(super) name: &'static str,
    /// What it does, in one line.
    pub(super) summary: &'static str,
    /// Arguments that follow its name.
    pub(super) examples: &'static [&'static str],
    /// If it has many flags: those that `-h` shows, separated by blanks.
    pub(super) usual: &'static str,
}

const fn topic(
    name: &'static str,
    summary: &'static str,
    examples: &'static [&'static str],
) -> Topic {
    Topic { name, summary, examples, usual: "" }
}

/// The commands, in groups.
pub(super) const COMMANDS: [(&str, &[Topic]); 6] = [
    ("Training", TRAINING),
    ("Models", MODELS),
    ("Monitoring", MONITORING),
    ("Nodes", NODES),
    ("Members", MEMBERS),
    ("Tools", TOOLS),
];

const TRAINING: &[Topic] = &[
    Topic {
        name: "local",
        summary: "Train with several nodes on this machine",
        examples: &[
            "--data table.csv",
            "--nodes 4 -- python train.py",
            "--nodes 7 --family complete --faulty 2:sign-flip",
        ],
        usual: "data nodes model rounds topology faulty baseline export",
    },
    Topic {
        name: "study",
        summary: "Find out whether a network withstands faulty nodes",
        examples: &[
            "--topology ring.json --faulty 2:sign-flip --seeds 3 --out result",
            "--nodes 7 --family complete --check",
            "--program 'python spirals.py' --faulty 2:min_max.py --rules nna,trimmed_mean.py",
        ],
        usual: "topology faulty data program rules rounds seeds out check",
    },
    Topic {
        name: "share",
        summary: "Start a run for friends, and print its ticket",
        examples: &[
            "--data table.csv --with-data",
            "--shards own --data mine.csv",
            "--with-code -- python train.py",
        ],
        usual: "data with-data with-code shards members member-name public-relays export",
    },
    Topic {
        name: "join",
        summary: "Take part in a run, by its ticket or a node's address",
        examples: &["TICKET", "TICKET --data mine.csv", "TICKET -- python train.py"],
        usual: "member-name data weights relay data-dir up-limit export",
    },
    Topic {
        name: "init",
        summary: "Write run.toml, which every node of a run needs",
        examples: &["--members 3 --data table.csv", "--topology ring.json --method spsa --lab"],
        usual: "data members topology model method rounds admission lab out",
    },
    Topic {
        name: "node",
        summary: "Run a node of run.toml; it finds the others",
        examples: &["--data-dir a --peer 192.0.2.7:4001", "--as yew --faulty attack.py"],
        usual: "run as faulty data data-dir peer listen relay export",
    },
];

const MODELS: &[Topic] = &[
    Topic {
        name: "look",
        summary: "Show how a data file is read",
        examples: &["table.csv"],
        usual: "task label-column ignore-columns sheet",
    },
    Topic {
        usual: "data model keep out",
        ..topic("predict", "Apply a trained model to new rows", &["--data new.csv"])
    },
    Topic {
        usual: "data-dir model data json",
        ..topic("eval", "Evaluate a model on held-out rows", &["--data-dir a --data test.csv"])
    },
    topic("export", "Write a model for PyTorch or ONNX", &["", "--data-dir a --format onnx"]),
    topic("models", "List or remove the models of earlier runs", &["", "rm digits"]),
    Topic {
        usual: "adapter system temperature",
        ..topic("chat", "Talk with a language model", &["tuned/ 'Why is the sky blue?'"])
    },
];

const MONITORING: &[Topic] = &[
    topic("status", "Show a node's progress, neighbors and voters", &["--data-dir a"]),
    topic("watch", "Show a node's curves and members in the terminal", &["a"]),
    topic(
        "peers",
        "Show each member's steps, influence and agreement with the others",
        &["--data-dir a"],
    ),
    topic("list", "List your runs, running or stopped", &[""]),
    topic(
        "doctor",
        "Check this machine and its network, or try a script",
        &["--peer 192.0.2.7:4001", "-- python train.py", "--compare -- python train.py"],
    ),
    topic("verify", "Replay a node's log, and check every signature", &["a"]),
];

const NODES: &[Topic] = &[
    topic("start", "Run a node in the background", &["join TICKET"]),
    topic("stop", "Stop a node for now; it keeps its vote on which updates count", &["--all"]),
    topic("resume", "Restart a stopped node in the same run", &[""]),
    #[cfg(unix)]
    topic("service", "Start a node automatically at boot", &["install join TICKET"]),
    topic("checkpoint", "Save a checkpoint of a node's model", &["--data-dir a"]),
    topic("continue", "Begin a new run from an old one's last model", &["--data-dir a"]),
    topic("id", "Print a node's identity", &["--data-dir a"]),
];

const MEMBERS: &[Topic] = &[
    topic("invite", "Print a ticket for new members", &["--uses 3 --expires 7d"]),
    topic("withdraw", "Withdraw tickets of your run", &["TICKET"]),
    topic("remove", "Remove a member from your run", &["LQ5QbHogM3Zv"]),
    topic("leave", "Stop a node, and permanently give up its vote on updates", &["--data-dir a"]),
    topic(
        "fault",
        "Make a node Byzantine, in a run created with --lab",
        &["set sign-flip --data-dir a"],
    ),
];

const TOOLS: &[Topic] = &[
    topic("example", "Write a script and tables to try", &[""]),
    topic(
        "topology",
        "Generate, check, convert and draw graphs",
        &["generate ring --nodes 7 --out ring.json", "check ring.json"],
    ),
    topic("relay", "Connect nodes that are behind routers", &["--up-limit 20Mbit/s"]),
    topic("completions", "Print a script that completes commands in a shell", &["bash"]),
    topic("man", "Write the manual pages into a folder", &["~/.local/share/man/man1"]),
];

/// The line that `-h` has for a usual flag of the commands that read training data.
pub(super) const USUAL_FLAGS: &[(&str, &str)] = &[
    ("admission", "Who may join: open, or invited"),
    ("as", "This node's name in the run's graph"),
    ("data", "A table, texts or images"),
    ("data-dir", "Folder of the node's key and history"),
    ("export", "Write the model into this new folder"),
    ("faulty", "Attack to inject, such as sign-flip"),
    ("ignore-columns", "Columns to leave out"),
    ("label-column", "Column of the labels [default: the last]"),
    ("listen", "Address to listen on, such as 0.0.0.0:4001"),
    ("member-name", "Name by which the others see you"),
    ("members", "Number of nodes with which the run starts"),
    ("method", "sparse, subspace or spsa [default: automatic]"),
    ("model", "mlp:WIDTH, softmax, cnn, … [default: automatic]"),
    ("nodes", "Number of nodes [default: 8; 2 for a script]"),
    ("peer", "HOST:PORT of another node"),
    ("relay", "A relay, for nodes behind routers"),
    ("rounds", "Training steps per node"),
    ("seeds", "Number of seeds [default: 3]"),
    ("script", "Your training command, such as python train.py"),
    ("shards", "With `own`, each member uses its own local file"),
    ("task", "regression, classify, causal or chat"),
    ("public-relays", "Connect to friends through public IPFS relays"),
    ("ticket", "The run to join; omit it to list the runs on your LAN"),
    ("topology", "Graph from a file, such as petgraph's JSON"),
    ("up-limit", "Upload limit, such as 2Mbit/s"),
    ("weights", "The pretrained model, if the run has one"),
    ("with-code", "Send friends your script and its files"),
    ("with-data", "Send your data files to nodes that join"),
];

/// The groups of `--help`, each with its flags.
pub(super) const FLAG_GROUPS: [(&str, &str); 11] = [
    (
        "Data",
        "data test shards format sheet label-column text-column ignore-columns trust-columns header missing missing-values spellings rename-labels decimal program program-timeout",
    ),
    (
        "Training",
        "task model from method rounds seconds step decay-from batch local-steps group no-overlap orthogonalize no-orthogonalize seed name",
    ),
    (
        "Network",
        "family topology rates as peer only-peers listen public-relays relay announce upnp no-mdns quic processes edge-rate exchanges-per-round gradient-rate",
    ),
    (
        "Byzantine members",
        "faulty python attack-timeout baseline lab selection window audits tolerate",
    ),
    ("Output", "export trace force json page no-page ui tensorboard"),
    ("Limits", "timeout up-limit traffic-per-month writes-per-day"),
    ("Storage and recovery", "data-dir stay retain-heights sync catch-up alone repair rejoin"),
    ("Black boxes", "minimize sigma evaluations workers call-timeout"),
    (
        "SPSA and subspace method",
        "gradient probes slots-per-round redundancy rounds-per-height staleness",
    ),
    (
        "Pretrained language models",
        "weights lora stages train head template labels tokens token-budget reward samples answer-tokens device",
    ),
    (
        "Baselines that average vectors",
        "algorithm precision unit-ms exchange-factor margin penalty smoothness momentum",
    ),
];

pub(super) const EXIT_CODES: &str = "Exit codes:
  0  success
  1  failure
  2  wrong usage
  3  honest nodes disagree, or the voting members did not confirm the end of the run
  4  no peer could be reached
  5  a local run or a study was stopped before its end
  6  training has failed: the model is worse than the initial model, or scores far below
     what cross-validation reached before the run.
     With `study --check`: the defense does not hold";

pub(super) fn topics() -> impl Iterator<Item = &'static Topic> {
    COMMANDS.iter().flat_map(|(_, topics)| *topics)
}

/// What the help says about a command.
pub(super) fn topic_of(command: &clap::Command) -> Option<&'static Topic> {
    topics().find(|topic| topic.name == command.get_name())
}
