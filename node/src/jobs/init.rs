//! Makes a new run's file and key, for `init` and `share`.

use std::path::PathBuf;
use std::sync::Arc;

use anyhow::{Context, Result, bail};
use rumormill::base::time::Time;
use rumormill::data::shard::Shards;
use rumormill::model::objective::Split;
use rumormill::run::manifest::{Admission, Founders, Manifest};
use rumormill_supervisor::Found;

use crate::config::gradient::GradientChoice;
use crate::config::node_settings::NodeSettings;
use crate::config::run_args::RunArgs;
use crate::config::run_file::RunFile;
use crate::config::worth::{self, Links};
use crate::console::refuse_if;
use crate::driver::{Command, Preparation, Remote, ScriptCommand};
use crate::member::earlier_model::with_earlier_model;
use crate::member::next_run::early_s;
use crate::script::Session;
use crate::storage::checkpoint::write_base;
use crate::storage::file::write_atomically;
use crate::storage::identity::Identity;

/// Write run.toml, the commented file that every node of the run needs.
#[derive(Clone, Debug, clap::Args)]
pub(crate) struct InitArgs {
    /// The file to write
    #[arg(long, default_value = "run.toml", value_name = "FILE")]
    pub out: PathBuf,
    /// Number of founders, 1 to 128. The run starts when this many nodes are present, and they vote [default: 3; with
    /// --admission invited 1; with --summary, one more than these]
    #[arg(long)]
    pub members: Option<u16>,
    /// Nodes that may join later: open (all nodes, but only members with a ticket get a vote), invited (only nodes with
    /// a ticket of `rumormill invite`), closed (none; the file names the founders) [default: open; invited with --shards own]
    #[arg(long, value_parser = admission)]
    pub admission: Option<Admission>,
    /// With --shards own: what `rumormill look FILE --summary` has printed at another founder; may be given several times
    #[arg(long, value_name = "FILE")]
    pub summary: Vec<PathBuf>,
    /// Overwrite an existing file
    #[arg(long)]
    pub force: bool,
    /// Allow faults to be injected into the run's nodes
    #[arg(long)]
    pub lab: bool,
    /// The hash of the project that `share` offers.
    #[arg(skip)]
    pub code: Option<String>,
    /// What to train.
    #[command(flatten)]
    pub run: RunArgs,
}

pub(crate) fn admission(name: &str) -> Result<Admission, String> {
    match name {
        "open" => Ok(Admission::Open),
        "invited" => Ok(Admission::Invited),
        "closed" => Err("closed needs the founders' node ids: write the file with open, then set \
                         admission = \"closed\" and founders = { members = [\"NODE ID\", …] } in \
                         it; `rumormill id` prints a node id"
            .into()),
        _ => Err("expected open, invited or closed".into()),
    }
}

/// Who may join a new run, if the user has chosen this.
pub(crate) fn admitted(chosen: Option<Admission>, run: &RunArgs) -> Admission {
    chosen.unwrap_or(if run.shards == Shards::Own { Admission::Invited } else { Admission::Open })
}

fn members(args: &InitArgs) -> u16 {
    let is_invited = admitted(args.admission, &args.run) == Admission::Invited;
    args.members.unwrap_or(if is_invited || !args.summary.is_empty() {
        1 + args.summary.len() as u16
    } else {
        3
    })
}

/// Refuses to overwrite another run's file or key.
pub(crate) fn check_out(args: &InitArgs) -> Result<()> {
    if args.out.exists() && !args.force {
        bail!("{} exists; --force overwrites it, --out names another file", args.out.display());
    }
    let key_path = crate::storage::run_key::path_of(&args.out);
    if key_path.exists() && !args.force {
        bail!(
            "{} exists, the key of another run: move it away, or name another file with --out",
            key_path.display()
        );
    }
    // Founders must not wait for a run that cannot be written.
    tempfile::tempfile_in(crate::storage::file::folder_of(&args.out)).with_context(|| {
        format!("cannot write {}; go to a folder in which you may write", args.out.display())
    })?;
    Ok(())
}

/// Writes the file of a new run, and this key next to it.
pub(crate) fn create(args: &InitArgs, key: &Identity) -> Result<RunFile> {
    check_out(args)?;
    let mut run = with_earlier_model(&args.run).defended();
    if !args.summary.is_empty() {
        refuse_if(!run.has_own_files(), "--summary is for --shards own")?;
        let mut rows = run.own_rows()?;
        args.summary
            .iter()
            .try_for_each(|path| rows.add_file(path).with_context(|| path.display().to_string()))?;
        run.founders_rows = Some(rows);
    }
    let mut prepared = run.prepare(Founders::Minimum(members(args)), 1, 1, GradientChoice::Auto)?;
    if prepared.manifest.guard && !prepared.manifest.has_scripts() {
        prepared.set_baseline(&prepared.evaluate_base(Split::Sample)?);
    }
    if let Some(worth) = worth::statement(&prepared, Links::default()) {
        say!("{worth}");
    }
    // More members may come.
    if let Some(problem) = prepared
        .manifest
        .cannot_compare(usize::MAX)
        .filter(|_| args.run.selection.is_some() || run.is_spsa())
    {
        say!("warning: {problem}");
    }
    let mut file = RunFile {
        node: NodeSettings { inputs: run.inputs.with_whole_paths(), ..NodeSettings::default() },
        run: Manifest {
            lab: args.lab,
            code: args.code.clone(),
            early_s: early_s(members(args)),
            key: Some(key.node_id()),
            admission: admitted(args.admission, &run),
            ..prepared.manifest
        },
        faults: None,
    };
    file.run.check()?;
    if file.run.continues.is_some() {
        let path = args.out.with_extension("base.safetensors");
        file.node = file.node.with_base(&write_base(&path, &file.run, &prepared.task.base)?);
    }
    write_atomically(&args.out, &file.render()?)?;
    crate::storage::run_key::write(&args.out, key)?;
    Ok(file)
}

/// A run of scripts begins with the weights at a script's first step. The script is ended there.
pub(crate) struct WithScript(pub(crate) InitArgs);

impl Command for WithScript {
    fn prepare(&mut self, _: &Remote) -> Result<Preparation> {
        let inputs = &self.0.run.inputs;
        Ok(Preparation::Scripts(Box::new(ScriptCommand::new(&inputs.script, inputs, false))))
    }

    fn find_run(&mut self, _: &[Arc<Session>], _: Time, _: &Remote) -> Result<Found> {
        Ok(Found::Run)
    }

    fn run_node(&mut self, sessions: &[Arc<Session>], _: &Remote) -> Result<u8> {
        init(&InitArgs { run: self.0.run.with_session(sessions), ..self.0.clone() })
    }
}

/// Makes the run, and says how it is started. Returns the exit code.
pub(crate) fn init(args: &InitArgs) -> Result<u8> {
    let file = create(args, &Identity::generate())?;
    let members = members(args);
    say!(
        "wrote {} (run {}) and {}, the secret key that starts the run: do not share it",
        args.out.display(),
        file.run.run_id().short(),
        crate::storage::run_key::path_of(&args.out).display()
    );
    say!("{}", crate::config::method::statement(&file.run));
    if file.run.schema.is_some() {
        say!(
            "each other member names its own file with --data; the columns, classes and scales are settled now"
        );
    }
    match file.run.admission {
        Admission::Invited => say!(
            "start your node with `rumormill node --run {0}`; others join with the line that `rumormill invite --run {0}` \
             prints then",
            args.out.display()
        ),
        _ => say!(
            "start {} with `rumormill node --run {} --data-dir DIR`; other nodes may join, but have \
             no vote without a ticket",
            if members == 1 { "your node".into() } else { format!("{members} nodes") },
            args.out.display()
        ),
    }
    Ok(0)
}
