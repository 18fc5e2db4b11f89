//! Compares what the program writes and reads with the formats' own packages in Python.

use crate::support::{Running, folder, python, python_file, rumormill, run, run_command, text};

/// The page has two formats, and Prometheus names the one that it wants. A counter whose name does not fit its type is an
/// error in the newer one, and has no type in the older one.
#[test]
#[ignore = "tools: needs Python"]
fn prometheus_reads_every_metric_with_its_type() {
    let folder = folder();
    let args = ["local", "--nodes", "2", "--rounds", "100000", "--page", "127.0.0.1:0"];
    let running = Running::start(rumormill().args(args).env("XDG_DATA_HOME", folder.path()));
    let page = running.wait_for("watch it at ").replace("watch it at ", "");
    // From now on, the loss and the accuracy are among the metrics.
    running.wait_for("accuracy ");
    let program = "from urllib.request import Request, urlopen\n\
        from prometheus_client import parser\n\
        from prometheus_client.openmetrics import parser as openmetrics\n\
        def families(parser, kind):\n\
        \x20   request = Request(page + 'metrics', headers={'Accept': kind})\n\
        \x20   text = urlopen(request).read().decode()\n\
        \x20   return list(parser.text_string_to_metric_families(text))\n\
        older = families(parser, 'text/plain')\n\
        newer = families(openmetrics, 'application/openmetrics-text')\n\
        assert len(older) == len(newer) > 20, (older, newer)\n\
        wrong = [it for it in older + newer if it.type == 'unknown' or not it.samples]\n\
        assert not wrong, wrong";
    python(&format!("page = '{page}'\n{program}"), folder.path());
}

#[test]
#[ignore = "tools: needs Python"]
fn tensorboard_reads_every_measurement() {
    let folder = folder();
    let args = ["local", "--nodes", "2", "--rounds", "100", "--no-page", "--tensorboard", "curves"];
    let mut local = rumormill();
    // The run needs a place of its own for its measurements, because other tests also run `local`.
    local.args(args).current_dir(folder.path()).env("XDG_DATA_HOME", folder.path());
    let ended = run_command(&mut local);
    assert_eq!(ended.code, 0, "{ended:#?}");
    let program = "import glob, json, numpy\n\
        from tensorboard.backend.event_processing.event_accumulator import EventAccumulator\n\
        points = [json.loads(line) for line in open('rumormill/local/metrics.jsonl')]\n\
        curves = EventAccumulator(*glob.glob('curves/*')).Reload()\n\
        tags = ['train/loss', 'eval/loss', 'eval/accuracy']\n\
        written = [(tag, it['step'], numpy.float32(it[tag])) for tag in tags for it in points]\n\
        read = [(tag, it.step, it.value) for tag in tags for it in curves.Scalars(tag)]\n\
        assert points and read == written, (read, written)\n\
        assert all(numpy.isfinite(value) for _, _, value in read), read";
    python(program, folder.path());
}

#[test]
#[ignore = "tools: needs Python"]
fn graphs_of_networkx_keep_their_edges_and_weights() {
    let folder = folder();
    let path = |name: &str| folder.path().join(name);
    let write = "import networkx as nx\n\
        graph = nx.Graph()\n\
        edges = [('alice', 'bob', 2.5), ('alice', 'carol', 4), ('bob', 'carol', 0.5)]\n\
        graph.add_weighted_edges_from(edges)\n\
        nx.write_graphml(graph, 'graph.graphml')\n\
        nx.write_gml(graph, 'graph.gml')\n\
        nx.write_weighted_edgelist(graph, 'graph.edges')";
    python(write, folder.path());
    for name in ["graph.graphml", "graph.gml", "graph.edges"] {
        let (from, to) = (path(name), path("converted.graphml"));
        let ended = run(&["topology", "convert", text(&from), text(&to)]);
        assert_eq!(ended.code, 0, "{ended:#?}");
        let read = "import networkx as nx\n\
            print(*nx.read_graphml('converted.graphml').edges(data='rate'))";
        let edges = "('alice', 'bob', 2.5) ('alice', 'carol', 4.0) ('bob', 'carol', 0.5)\n";
        assert_eq!(python(read, folder.path()), edges, "{name}");
    }
}

#[test]
#[ignore = "processes: needs Python, and takes long"]
fn peft_and_rumormill_read_each_others_adapters() {
    python_file("tests/compatibility/formats/peft_adapters.py", &[]);
}

#[test]
#[ignore = "tools: needs Python"]
fn values_in_iq4_nl_are_those_of_the_gguf_package() {
    let model = concat!(env!("CARGO_MANIFEST_DIR"), "/../node/language/src/tests/gguf/llama.gguf");
    python_file("tests/compatibility/formats/iq4_nl.py", &[model]);
}
