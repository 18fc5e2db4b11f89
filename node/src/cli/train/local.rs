//! `rumormill local`: a whole run on one machine, every node with its own swarm and sockets.

use anyhow::{Context, Result};
use rumormill::run::manifest::MethodKind;
use rumormill_topology::Topology;

use crate::cli::supervised;
use crate::console::{refuse_if, usage};
use crate::description::roles::Attack;
use crate::jobs::local::args::{LocalArgs, topology};
use crate::jobs::local::{Local, links, own_rows};
use crate::launch::earlier_model::with_earlier_model;
use crate::output::{Kind, check_new_folder};
use crate::storage::file::folder_of;

/// Runs the command. The exit code is 0 when all honest nodes agree, 6 if their training has failed, 5 if the run was stopped, and 3
/// otherwise.
pub(crate) fn run(args: &LocalArgs) -> Result<u8> {
    let args = &LocalArgs { run: with_earlier_model(&args.run), ..args.clone() };
    args.check_rates()?;
    if let Some(path) = &args.trace {
        let folder = folder_of(path);
        refuse_if(!folder.is_dir(), format!("--trace: there is no folder {}", folder.display()))?;
        args.output(path, Kind::Trace).check().context("--trace")?;
    }
    refuse_if(
        args.faulty.iter().any(|role| matches!(role.attack, Attack::Python(_))),
        "--faulty: an attack in Python is for `rumormill study`, which has real sockets with --real",
    )?;
    check_new_folder(args.export.as_deref(), "--export")?;
    let topology = topology(args)?;
    own_rows::check(args, topology.node_count())?;
    links::warn_of_unused(args, &topology);
    if !args.algorithm.is_record_set() {
        if !args.faulty.is_empty() {
            return Err(usage(
                "--faulty is for --algorithm rumormill and justonebyte; `--method spsa` has MoNNA, and takes faults",
            ));
        }
        if let Some(method) = args
            .run
            .method
            .or(args.run.group.map(|_| MethodKind::Sparse))
            .filter(|method| *method != MethodKind::Subspace)
        {
            return Err(usage(format!(
                "--method {method} is not for the vector algorithms; leave --algorithm out"
            )));
        }
        if args.run.from.is_some() {
            return Err(usage("--from is not for the vector algorithms; see --algorithm"));
        }
        return supervise(args, topology);
    }
    args.run.check_for_script()?;
    refuse_if(
        args.processes && args.run.inputs.is_from_python(),
        "processes is not for `minimize`, where calls have processes of their own anyway; leave it out",
    )?;
    if !args.run.inputs.training_script(None).is_empty() {
        for (flag, is_given) in [("--baseline", args.baseline), ("--processes", args.processes)] {
            refuse_if(is_given, format!("{flag} is not for a script; leave it out"))?;
        }
    }
    supervise(args, topology)
}

fn supervise(args: &LocalArgs, topology: Topology) -> Result<u8> {
    supervised::run(Local::new(args.clone(), topology), args.timeout, false)
}
