//! `rumormill local`: a whole run on one machine, every node with its own swarm and sockets.

use anyhow::Result;
use rumormill::run::manifest::MethodKind;
use rumormill_topology::Topology;

use crate::cli::supervised;
use crate::console::{refuse_if, usage};
use crate::jobs::local::args::{LocalArgs, topology};
use crate::jobs::local::{Local, own_rows};
use crate::member::directory::check_new_folder;
use crate::member::earlier_model::with_earlier_model;

/// Runs the command. The exit code is 0 when all honest nodes agree, 6 if their training has failed, 5 if the run was stopped, and 3
/// otherwise.
pub(crate) fn run(args: &LocalArgs) -> Result<u8> {
    let args = &LocalArgs { run: with_earlier_model(&args.run), ..args.clone() };
    for (name, rate) in [("--edge-rate", args.edge_rate), ("--gradient-rate", args.gradient_rate)] {
        if rate.is_some_and(|rate| !(rate > 0.0 && rate.is_finite())) {
            return Err(usage(format!("{name} must be a positive number")));
        }
    }
    if !(args.timeout.is_none_or(|timeout| timeout > 0.0 && timeout < 1e9)
        && args.exchanges_per_round > 0.0)
    {
        return Err(usage("--timeout and --exchanges-per-round must be positive"));
    }
    check_new_folder(args.export.as_deref())?;
    let topology = topology(args)?;
    own_rows::check(args, topology.node_count())?;
    if !args.algorithm.is_record_set() {
        if !args.faulty.is_empty() {
            return Err(usage(
                "--faulty is for --algorithm rumormill and justonebyte; see `rumormill-lab sim` for faults of \
                               the vector algorithms",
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
    if args.vector.trace.is_some() {
        return Err(usage("--trace is for the vector algorithms; see --algorithm"));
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
