//! The description of a run in `run.toml`.

use std::collections::BTreeMap;
use std::path::Path;

use anyhow::{Context, Result, anyhow, bail};
use rumormill::fault::Fault;
use rumormill::run::manifest::Manifest;
use serde::{Deserialize, Serialize};

use crate::config::node_settings::{self, NodeSettings};
use crate::config::ticket::TicketSecret;

/// The content of `run.toml`.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct RunFile {
    /// The secret that admits this file's holders. [`RunFile::render`] leaves it out, so that it
    /// reaches no copy of the file.
    #[serde(default, deserialize_with = "super::text::deserialize", skip_serializing)]
    pub invitation: Option<TicketSecret>,
    /// The manifest. All nodes have the same.
    pub run: Manifest,
    /// This node's own settings.
    #[serde(default)]
    pub node: NodeSettings,
    /// How this node misbehaves; only in a run with `lab = true`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub faults: Option<Fault>,
}

/// Comment above each key of `[run]`.
const RUN_COMMENTS: &[(&str, &str)] = &[
    ("version", "Version of the protocol and of this table."),
    ("name", "Name of the run, for display."),
    ("seed", "Seed of the base model and of the shards."),
    (
        "model",
        "softmax, linear[:L2], logistic[:L2[:no-bias]], mlp:H[,H2…], cnn, language:…, program, script or black-box",
    ),
    ("data", "Name of the dataset, for display. [node] says where each node has its copy."),
    (
        "data_hash",
        "BLAKE3 hash of the parsed dataset. For a program: what the programs of all members must find. Empty for own files.",
    ),
    ("base_hash", "BLAKE3 hash of the base model."),
    ("base_halvings", "How often the random weights of the base model's first layer are halved."),
    (
        "data_mode",
        "public: every node has all rows. private: every node trains on a part of them, or on a file of its own.",
    ),
    ("shards", "Distribution of the training rows: public, own, iid or dirichlet:ALPHA."),
    (
        "schema",
        "The columns, classes and scales of the members' own files, from the summaries of the founders.",
    ),
    (
        "balance",
        "SPSA: members draw their classes equally often, and weigh their loss by their rows. From the founders' counts.",
    ),
    ("rounds", "Number of rounds, rounded up to whole heights."),
    (
        "validation_rows",
        "Training rows that no member trains on. The run ends when their loss no longer falls.",
    ),
    (
        "anneals",
        "Whether the last decay of the learning rate lasts as long as it lowers the validation loss.",
    ),
    ("time_limit_ms", "The run ends after this time, even if rounds are left."),
    ("rounds_per_height", "E, rounds per height. The voters certify whole heights."),
    (
        "slots_per_round",
        "K, shared directions per round. Members measure the projected gradient along each one.",
    ),
    ("redundancy", "Members that measure each slot."),
    (
        "staleness",
        "Rounds that a node may run ahead of the last one that it has closed. With 1, each round waits for nearly all members.",
    ),
    (
        "local_steps",
        "Steps that a member usually takes alone in a round, before it sends where they led.",
    ),
    ("local_steps_max", "The number of steps to which rounds grow if exchanges take long."),
    ("batch", "Rows of a member's minibatch in a round; probes use a quarter of them."),
    (
        "step_24",
        "Learning rate in units of 2^-24. If step_auto is true, it is that of the first two heights.",
    ),
    ("step_auto", "Whether the members adjust the learning rate to what lowers the loss."),
    (
        "decay_from_permille",
        "Part of the run, in 1/1000, after which the learning rate starts to fall to zero.",
    ),
    ("scale_exponent", "Scale of the bytes in the first heights, measured on the base model."),
    ("scales", "Length of directions in each tensor, 2^digit; measured on the base model."),
    (
        "selection",
        "Aggregation rule: mean, median, trimmed-mean, krum, nna, nnm, geometric-median, trust or \
         stack.",
    ),
    ("window", "Number of rounds that the aggregation rule looks at."),
    ("beta_permille", "Momentum factor of the aggregation window, in 1/1000."),
    ("parameters", "Number of the model's parameters. With 0, the defense keeps no momenta."),
    ("faulty", "Faulty members to tolerate. Default: the maximum, f of 3f + 1 members."),
    (
        "founders",
        "{ minimum = N }: the node with run.key, and the first others, once N are present. { \
         members = [..] }: these nodes.",
    ),
    (
        "key",
        "The run's public key. run.key is the secret part: it signs the list of founders, and \
         tickets.",
    ),
    (
        "admission",
        "Nodes that may join: invited (those with this file's invitation or a ticket), open (all, \
         but the others get no vote), closed (only the founders).",
    ),
    ("trial_s", "Seconds that an invited member works before it votes."),
    ("lapse_s", "Seconds without records after which a member loses its vote."),
    (
        "early_s",
        "Seconds after which the first three members decide together; 0: they wait for a fourth one, and for trial_s.",
    ),
    ("code", "BLAKE3 hash of the list of files, with the command, that friends may fetch and run."),
    ("tickets_of", "The earlier run whose tickets count for this one."),
    ("earlier_trainings", "The trainings of the scripts before this one, such as folds."),
    ("sketches", "A few numbers for each frozen tensor, by which members compare theirs."),
    ("lab", "Whether faults may be injected."),
    (
        "audit_permille",
        "Audits: assignments of other members that a node repeats, per 1000 of its own; needs public \
         data.",
    ),
    ("continues", "The run that this one continues. Zeros: the base model comes from a file."),
    (
        "earlier",
        "The rounds that the base model has had, and their first step_24 and loss. The learning rate goes on from there.",
    ),
    ("earlier_members", "The members of that run. They need no ticket."),
    ("earlier_tickets", "How often each ticket was used in that run."),
    (
        "method",
        "spsa: all members run the model forwards only, on Poisson clocks. sparse: they train all parameters with AdamW.",
    ),
    (
        "sparse",
        "The sparse method: steps of a member, the fewest and the most per round, parameters per byte if fixed, the tensors' sizes, \
         the parameters that scripts have `frozen` at first, and in `fit` the fitted numbers that differ from their defaults.",
    ),
    (
        "black_box",
        "The function that is minimized: its calls by all members, a member's pairs per round, and sigma as counts of parameters with \
         their value. `batch` is the number of seeds that measure the last model.",
    ),
    (
        "spsa",
        "A member's most probes in the first rounds, their rows, whether all rounds keep that size, the binary logarithm of a probe's width, \
         whether a `committee` of 40 sends, whether members deal the rows of a linear head (`row_parts`), \
         and for a `costly` loss the rounds for which the first learning rate is meant, and the rows that the guard watches.",
    ),
    (
        "graph",
        "The names of the members, each edge as the places of its ends and its relative rate, where these `rates` come from, and the \
         exchanges that a node begins per round. With `keys`, hosts keep their names from an earlier run.",
    ),
    ("guard", "Whether updates that make the loss far worse are rolled back."),
    (
        "baseline",
        "The base model on held-out rows, and the score of the creator's trials. A run that ends far below them has failed.",
    ),
];

/// Comment above each key of `[faults]`.
const FAULTS_COMMENTS: &[(&str, &str)] = &[
    ("kind", "How this node misbehaves: sign-flip, alie, silent, equivocation, …"),
    ("factor", "Strength of the fault. Default: the usual strength of its kind."),
];

impl RunFile {
    /// A file without an invitation and without faults.
    pub fn new(run: Manifest, node: NodeSettings) -> RunFile {
        RunFile { invitation: None, run, node, faults: None }
    }

    /// Writes the file's text, with a comment above every key, and without its invitation.
    pub fn render(&self) -> Result<String> {
        let mut table = toml::Table::try_from(self)?;
        if let Some(toml::Value::Table(run)) =
            table.get_mut("run").filter(|_| self.run.sparse.is_some())
        {
            let unused = toml::Table::try_from(&self.run.subspace)?;
            run.retain(|key, _| !unused.contains_key(key));
        }
        let mut text = String::from(
            "# A rumormill run. Every node needs the same [run] table. Its hash is the run's\n\
             # identity. Nodes of different runs refuse each other.\n",
        );
        for (name, comments) in comments() {
            if let Some(section) = table.get(name).and_then(toml::Value::as_table) {
                text += &format!("\n[{name}]\n");
                render_section(section, &comments, &mut text);
            }
        }
        Ok(text)
    }

    /// Reads and checks a run file.
    pub fn read(path: &Path) -> Result<RunFile> {
        let text = std::fs::read_to_string(path).with_context(|| {
            format!(
                "cannot read {}; `rumormill init` writes one, and `rumormill join` needs none",
                path.display()
            )
        })?;
        let mut file: RunFile = toml::from_str(&text).map_err(|error| {
            if let Some(version) = later_version(&text) {
                return anyhow!(
                    "{} is for protocol {version}, which a later rumormill has; update the program",
                    path.display()
                );
            }
            let found = || (error.span().map_or(0, |span| span.start), error.message().to_owned());
            let (place, message) = wrong_setting(&text).unwrap_or_else(found);
            let line = 1 + text.get(..place).unwrap_or_default().matches('\n').count();
            let words = text.lines().nth(line - 1).unwrap_or_default().trim();
            // An error must not show the secret.
            let words = if words.contains("invitation") { "invitation" } else { words };
            let words: String = words.chars().take(120).collect();
            let message = message.trim_end().replace('\n', ", ");
            anyhow::anyhow!("{}, line {line} ({words}): {message}", path.display())
        })?;
        file.run.check().with_context(|| path.display().to_string())?;
        file.node.inputs.look_in(path.parent().unwrap_or(path));
        if let Some(fault) = file.faults {
            Fault::new(fault.kind, fault.factor).with_context(|| path.display().to_string())?;
            if !file.run.lab {
                bail!("{}: [faults] is allowed only in a run with lab = true", path.display());
            }
        }
        Ok(file)
    }
}

/// The tables of a run file, with the comment above each key.
fn comments() -> [(&'static str, Vec<(String, String)>); 3] {
    let owned = |comments: &[(&str, &str)]| {
        comments.iter().map(|(key, comment)| ((*key).into(), (*comment).into())).collect()
    };
    [
        ("run", owned(RUN_COMMENTS)),
        ("node", node_settings::comments()),
        ("faults", owned(FAULTS_COMMENTS)),
    ]
}

/// What is wrong with a key of `[run]` or `[node]`, and where the key's value begins. Serde loses that place in flattened tables.
fn wrong_setting(text: &str) -> Option<(usize, String)> {
    type Keys = BTreeMap<String, toml::Spanned<toml::Value>>;
    #[derive(Deserialize)]
    struct File {
        #[serde(default)]
        run: Keys,
        #[serde(default)]
        node: Keys,
    }
    let file: File = toml::from_str(text).ok()?;
    let valid = toml::Table::try_from(Manifest::template()).ok()?;
    let in_run = file.run.into_iter().find_map(|(key, value)| {
        let (place, mut table) = (value.span().start, valid.clone());
        table.insert(key, value.into_inner());
        Some((place, table.try_into::<Manifest>().err()?))
    });
    let in_node = file.node.into_iter().find_map(|(key, value)| {
        let place = value.span().start;
        let table = toml::Table::from_iter([(key, value.into_inner())]);
        Some((place, NodeSettings::try_from(table).err()?))
    });
    in_run.or(in_node).map(|(place, error)| (place, error.message().to_owned()))
}

/// The version of a run file, if this program is too old for it.
fn later_version(text: &str) -> Option<i64> {
    let version = text.parse::<toml::Table>().ok()?.get("run")?.get("version")?.as_integer();
    version.filter(|version| *version > Manifest::template().version.into())
}

fn render_section(section: &toml::Table, comments: &[(String, String)], text: &mut String) {
    for (key, comment) in comments {
        if let Some(value) = section.get(key) {
            *text += &format!("# {comment}\n{key} = {value}\n");
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use rumormill::data::cells::Missing;
    use rumormill::fault::FaultKind;
    use rumormill::model::objective::device::Device;

    use crate::config::inputs::{Inputs, YesOrNo};

    #[test]
    fn a_rendered_file_reads_back_and_every_key_has_a_comment() {
        let file = RunFile {
            invitation: None,
            run: Manifest { faulty: Some(0), ..Manifest::template() },
            node: NodeSettings {
                inputs: Inputs {
                    device: Some(Device::Cuda(1)),
                    base: Some("base.safetensors".into()),
                    header: Some(YesOrNo::No),
                    missing: Some(Missing::Drop),
                    sheet: Some("2025".into()),
                    ignore_columns: vec!["id".into()],
                    ..Inputs::default()
                },
                ..NodeSettings::default()
            },
            faults: Some(Fault { kind: FaultKind::Alie, factor: Some(0.5) }),
        };
        let text = file.render().unwrap();
        let back: RunFile = toml::from_str(&text).unwrap();
        assert_eq!(back, file);
        let table = toml::Table::try_from(&file).unwrap();
        for (name, comments) in comments() {
            for key in table[name].as_table().unwrap().keys() {
                assert!(comments.iter().any(|(known, _)| known == key), "{name}.{key}");
            }
        }
    }

    #[test]
    fn a_file_of_a_later_program_asks_for_an_update() {
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(&file, "[run]\nversion = 99\nnews = true").unwrap();
        assert!(
            RunFile::read(file.path()).unwrap_err().to_string().ends_with("update the program")
        );
    }

    #[test]
    fn a_wrong_key_is_refused_with_its_line() {
        let (run, node) = (Manifest::template(), NodeSettings::default());
        let text = RunFile::new(run, node).render().unwrap();
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("run.toml");
        for (right, wrong, problem) in [
            ("mdns = true", "mnds = true", "unknown field `mnds`"),
            ("neighbors = 8", "neighbors = \"many\"", "expected usize"),
            ("format = \"\"", "format = \"exel\"", "exel"),
            ("peers = []", "peers = [\"example.org\"]", "'example.org': no address"),
            ("lab = false", "lab = 3", "expected a boolean"),
            ("seed = 1", "sead = 1", "unknown field `sead`"),
        ] {
            assert!(text.contains(right), "{right}");
            std::fs::write(&path, text.replace(right, wrong)).unwrap();
            let error = format!("{:#}", RunFile::read(&path).unwrap_err());
            let line = text.lines().position(|line| line == right).unwrap() + 1;
            let place = format!("run.toml, line {line} ({wrong}): ");
            assert!(error.contains(&place) && error.contains(problem), "{error}");
        }
    }
}
