//! Files of other programs: petgraph's own output, weights, and headers.

use petgraph::dot::{Config, Dot};
use petgraph::graph::UnGraph;
use rumormill_topology::Warning;
use rumormill_topology::format::{Format, Parsed, parse, write, write_with_labels};
use serde_json::json;

/// A line of three nodes.
fn line<N, E>(nodes: [N; 3], edges: [E; 2]) -> UnGraph<N, E> {
    let mut graph = UnGraph::new_undirected();
    let nodes = nodes.map(|node| graph.add_node(node));
    for (i, edge) in edges.into_iter().enumerate() {
        graph.add_edge(nodes[i], nodes[i + 1], edge);
    }
    graph
}

fn read(text: &str) -> Parsed {
    parse(text, None).unwrap_or_else(|error| panic!("{text}: {error}"))
}

fn rates(parsed: &Parsed) -> Vec<Option<f64>> {
    parsed.topology.edges().iter().map(|edge| edge.rate).collect()
}

#[test]
fn labels_of_petgraphs_dot_are_names_and_rates() {
    let graph = line(["rome", "new york", "the \"hub\""], [4.0, 0.25]);
    let dot = Dot::new(&graph);
    for text in [format!("{dot}"), format!("{dot:?}"), format!("{dot:#?}")] {
        let parsed = read(&text);
        assert_eq!(parsed.topology.names(), ["rome", "new york", "the \"hub\""], "{text}");
        assert_eq!(rates(&parsed), [Some(4.0), Some(0.25)], "{text}");
        assert_eq!(parsed.warnings, [Warning::NumbersReadAsRates]);
    }
}

#[test]
fn other_labels_of_dot_leave_names_and_rates_alone() {
    let bare = read(&format!("{:?}", Dot::new(&line([(); 3], [(); 2]))));
    assert_eq!((bare.topology.names(), &bare.warnings[..]), (vec!["0", "1", "2"], &[][..]));

    let graph = line(["leaf", "hub", "leaf"], [4.0, 2.0]);
    let indexed = read(&Dot::with_config(&graph, &[Config::EdgeIndexLabel]).to_string());
    assert_eq!(indexed.topology, bare.topology);
    assert_eq!(indexed.warnings.len(), 2, "{:?}", indexed.warnings);

    let by_hand = read("graph { a [label=Ann]; b [label=Bo]; a -- b [label=3] }");
    assert_eq!((by_hand.topology.names(), rates(&by_hand)), (vec!["a", "b"], vec![None]));
}

#[test]
fn node_weights_of_petgraph_may_be_equal_or_structured() {
    for (nodes, is_repeated) in [
        ([json!("leaf"), json!("hub"), json!("leaf")], true),
        ([json!(0.0), json!(0.0), json!(0.0)], true),
        ([json!(""), json!(""), json!("")], true),
        ([json!([1, 2]), json!([1, 2]), json!([3, 4])], true),
        ([json!({"name": "gpu"}), json!({"name": "gpu"}), json!({"name": "cpu"})], true),
        ([json!({"Gpu": {"gb": 8}}), json!({"id": {"rack": 1}}), json!({"x": 1})], false),
    ] {
        let text = serde_json::to_string(&line(nodes, [json!({"weight": 3}), json!(2)])).unwrap();
        let parsed = read(&text);
        assert_eq!(parsed.topology.names(), ["0", "1", "2"], "{text}");
        assert_eq!(rates(&parsed), [Some(3.0), Some(2.0)]);
        let is_said = matches!(parsed.warnings.last(), Some(Warning::LabelsIgnored { .. }));
        assert_eq!(is_said, is_repeated, "{text}");
    }
}

/// The line a – b – c in each format with attributes. The first edge has this weight. The second has the rate 2 and the weight 9.
fn weighted(weight: &str) -> [String; 8] {
    [
        r#"{"nodes":["a","b","c"],"edges":[[0,1,{"weight":W}],[1,2,{"weight":9,"rate":2}]]}"#,
        r#"{"nodes":[{"id":"a"},{"id":"b"},{"id":"c"}],"links":[{"source":"a","target":"b","weight":W},
            {"source":"b","target":"c","weight":9,"rate":2}]}"#,
        r#"{"directed":false,"nodes":[{"id":"a"},{"id":"b"},{"id":"c"}],"adjacency":[[{"id":"b","weight":W}],
            [{"id":"a","weight":W},{"id":"c","weight":9,"rate":2}],[{"id":"b","weight":9,"rate":2}]]}"#,
        "graph { a -- b [weight=W]; b -- c [rate=2, weight=9] }",
        "a b {'weight': W}\nb c {'rate': 2, 'weight': 9}\n",
        "source,target,rate,weight\na,b,,W\nb,c,2,9\n",
        r#"graph [ node [ id 0 label "a" ] node [ id 1 label "b" ] node [ id 2 label "c" ]
            edge [ source 0 target 1 weight W ] edge [ source 1 target 2 weight 9 rate 2 ] ]"#,
        r#"<graphml><key id="w" for="edge" attr.name="weight"/><key id="r" for="edge" attr.name="rate"/>
            <graph edgedefault="undirected"><node id="a"/><node id="b"/><node id="c"/>
            <edge source="a" target="b"><data key="w">W</data></edge>
            <edge source="b" target="c"><data key="r">2</data><data key="w">9</data></edge></graph></graphml>"#,
    ]
    .map(|text| text.replace('W', weight))
}

#[test]
fn a_weight_is_the_rate_of_an_edge_without_one_in_every_format() {
    for text in weighted("0.5") {
        let parsed = read(&text);
        assert_eq!(parsed.topology.names(), ["a", "b", "c"], "{text}");
        assert_eq!(rates(&parsed), [Some(0.5), Some(2.0)], "{text}");
        assert_eq!(parsed.warnings, [Warning::NumbersReadAsRates], "{text}");
    }
}

#[test]
fn weights_that_cannot_be_rates_are_named_and_left_out_in_every_format() {
    let repeated = "graph { a -- b [weight=1]; b -- a [weight=3]; b -- c [rate=2] }".to_owned();
    for text in ["0", "-1", "\"heavy\""].into_iter().flat_map(weighted).chain([repeated]) {
        let parsed = read(&text);
        assert_eq!(rates(&parsed), [None, Some(2.0)], "{text}");
        let warning = Warning::WeightsIgnored { a: "a".into(), b: "b".into() };
        assert_eq!(parsed.warnings.last(), Some(&warning), "{text}");
    }
}

#[test]
fn a_header_of_an_edge_list_is_skipped_or_named() {
    let known = read("Sender Receiver\np q\nq r\n");
    assert_eq!((known.topology.names(), &known.warnings[..]), (vec!["p", "q", "r"], &[][..]));
    let unknown = read("Von Nach\np q\nq r\n");
    assert_eq!(unknown.warnings, [Warning::PossibleHeader { a: "Von".into(), b: "Nach".into() }]);
    assert_eq!(read("#Von Nach\np q\nq r\n"), known);
}

/// A file as its suffix lets it be read.
fn read_as(name: &str, text: &str) -> Parsed {
    parse(text, Format::from_path_suffix(name)).unwrap_or_else(|error| panic!("{name}: {error}"))
}

const RING: [(usize, usize); 4] = [(0, 1), (0, 3), (1, 2), (2, 3)];

#[test]
fn the_default_weights_of_petgraphs_from_edges_are_no_rates() {
    let graph = UnGraph::<u32, f64>::from_edges([(0, 1), (1, 2), (2, 3), (3, 0)]);
    let parsed = read_as("zeros.json", &serde_json::to_string(&graph).unwrap());
    assert_eq!((parsed.topology.ends(), rates(&parsed)), (RING.into(), vec![None; 4]));
    assert!(parsed.warnings.iter().any(|own| matches!(own, Warning::WeightsIgnored { .. })));
}

#[test]
fn rustworkx_has_names_and_weights_as_texts_below_data() {
    let graph = json!({
        "directed": false, "multigraph": true, "attrs": null,
        "nodes": [{"id": 0, "data": {"name": "a"}}, {"id": 1, "data": {"name": "b"}}, {"id": 2, "data": null}],
        "links": [
            {"source": 0, "target": 1, "id": 0, "data": {"weight": "1.5", "loss": "0.1"}},
            {"source": 1, "target": 2, "id": 1, "data": {"weight": "2"}},
        ],
    });
    let parsed = read_as("graph.json", &graph.to_string());
    assert_eq!(parsed.topology.names(), ["a", "b", "2"]);
    assert_eq!(
        (rates(&parsed), parsed.topology.edges()[0].loss),
        (vec![Some(1.5), Some(2.0)], Some(0.1))
    );
}

#[test]
fn a_matrix_of_savetxt_is_read_but_three_edges_with_rates_stay_edges() {
    let plain = "0 1 0 1\n1 0 1 0\n0 1 0 1\n1 0 1 0\n";
    let long = plain.replace('0', "0.000e+00").replace('1', " 1.000e+00");
    for (name, text) in [
        ("m.txt", plain),
        ("m.adj", plain),
        ("m", plain),
        ("m.txt", &long),
        ("m.txt", &plain.replace(' ', "\t")),
    ] {
        assert_eq!(read_as(name, text).topology.ends(), RING, "{name}: {text}");
    }
    assert_eq!(rates(&read_as("e.txt", "0 1 2\n1 2 3\n2 0 4\n")), [2.0, 4.0, 3.0].map(Some));
    for text in [
        "0 1 1\n1 0 1\n1 1 0\n",
        "# mixing\n0.5 0.3 0.2\n0.3 0.6 0.1\n0.2 0.1 0.7\n",
        "0.0e+00 1.0e+00 1.0e+00\n1.0e+00 0.0e+00 1.0e+00\n1.0e+00 1.0e+00 0.0e+00\n",
    ] {
        assert_eq!(
            read_as("triangle.txt", text).topology.ends(),
            [(0, 1), (0, 2), (1, 2)],
            "{text}"
        );
    }
}

#[test]
fn the_diagonal_of_a_mixing_matrix_is_left_out() {
    let parsed =
        read_as("w.csv", "0.5,0.25,0,0.25\n0.25,0.5,0.25,0\n0,0.25,0.5,0.25\n0.25,0,0.25,0.5\n");
    assert_eq!((parsed.topology.ends(), rates(&parsed)), (RING.into(), vec![Some(0.25); 4]));
    assert!(parsed.warnings.contains(&Warning::DiagonalIgnored));
}

#[test]
fn edge_lists_of_networkx_may_have_tuples_and_numbers_of_numpy() {
    let text = "(0, 0) (1, 0) {'weight': np.float64(1.5)}\n(1, 0) ((1, 1), 2) {'weight': np.int64(2), 'loss': np.float32(0.5)}\n";
    let parsed = read_as("grid.edgelist", text);
    assert_eq!(parsed.topology.names(), ["(0, 0)", "(1, 0)", "((1, 1), 2)"]);
    assert_eq!(
        (rates(&parsed), parsed.topology.edges()[1].loss),
        (vec![Some(1.5), Some(2.0)], Some(0.5))
    );
    assert_eq!(read_as("a.edges", "(a b)\n").topology.names(), ["(a", "b)"]);
}

#[test]
fn no_spreadsheet_computes_a_name_in_a_written_matrix() {
    let topology = read("=1+1 -2\n-2 '=x\n").topology;
    let text = write(&topology, Format::AdjacencyCsv).unwrap();
    assert!(text.starts_with("adjacency,'=1+1,-2,''=x\n'=1+1,"), "{text}");
    assert_eq!(read_as("m.csv", &text).topology, topology);
}

/// The delay and loss of a petgraph edge with this weight, and the file's warnings.
fn link(weight: serde_json::Value) -> ((Option<f64>, Option<f64>), String) {
    let parsed = read(&serde_json::to_string(&line([(); 3], [weight, json!(null)])).unwrap());
    let edge = parsed.topology.edges()[0];
    ((edge.latency_ms, edge.loss), parsed.warnings.iter().map(Warning::to_string).collect())
}

#[test]
fn delay_and_loss_are_read_from_any_shape_of_a_weight_or_named() {
    let both = json!({"latency_ms": 80, "loss": 0.01});
    for weight in [
        json!({"Wan": both}),
        json!({"t": "Wan", "c": both}),
        json!(["wan", both]),
        json!({"up": both, "down": both}),
        json!({"latency_ms": 80, "quality": {"Known": {"loss": 0.01}}}),
    ] {
        assert_eq!(link(weight), ((Some(80.0), Some(0.01)), String::new()));
    }
    for (weight, named) in [
        (json!([80, 0.01]), "the weight[1]"),
        (json!({"Wan": [80, 0.01]}), "Wan[0]"),
        (json!({"Delay": 80}), "Delay"),
        (json!("80ms"), "the weight"),
        (json!({"latency": {"secs": 0, "nanos": 8000}}), "latency.nanos"),
        (json!({"up": {"loss": 0.1}, "down": {"loss": 0.2}}), "down.loss"),
        (json!([[[[[[[[[[80]]]]]]]]]]), "the weight[0]"),
    ] {
        let (found, warnings) = link(weight);
        assert!(found == (None, None) && warnings.contains(named), "{named}: {warnings}");
    }
    assert_eq!(link(json!("Lan")), ((None, None), String::new()));
}

#[test]
fn the_corner_of_a_matrix_names_its_attribute() {
    let parsed = read("latency_ms,a,b\na,0.3,22\nb,22,0.4\n");
    let edge = parsed.topology.edges()[0];
    assert_eq!((edge.rate, edge.latency_ms), (None, Some(22.0)));
    assert_eq!(parsed.warnings, [Warning::DiagonalIgnored]);
    assert_eq!(read("loss,a,b\na,0,0.1\nb,0.1,0\n").topology.edges()[0].loss, Some(0.1));
    assert!(read("ping,a,b\na,0,22\nb,22,0\n").warnings[0].to_string().contains("corner"));
}

#[test]
fn self_loops_and_rounding_errors_are_ordinary() {
    let looped = read("a a {'latency_ms': 1}\na b\nb b 0\n");
    assert_eq!(looped.topology.ends(), [(0, 1)]);
    assert!(looped.warnings.contains(&Warning::SelfLoops { node: "a".into() }));
    let computed = "0.5,0.2954762160543049,-1e-17\n0.29547621605430496,0.2,0.5\n0,0.5,0.5\n";
    assert_eq!(read(computed).topology.ends(), [(0, 1), (1, 2)]);
    assert!(parse("0,0.3\n0.31,0\n", None).is_err());
    for format in [None, Some(Format::EdgeList)] {
        let triangle = parse("0 1 1\n1 0 1\n1 1 0\n", format).unwrap();
        assert_eq!(triangle.topology.edge_count(), 3);
    }
}

#[test]
fn edges_that_lose_all_messages_are_named_and_join_nothing() {
    let parsed = read("a b {'loss': 0.5}\nb c {'loss': 1}\n");
    assert_eq!(parsed.warnings, [Warning::DeadEdges { count: 1, a: "b".into(), b: "c".into() }]);
    let alive = parsed.topology.without_dead_edges();
    assert!(alive.ends() == [(0, 1)] && alive.degree(2) == 0 && !alive.is_connected());
}

#[test]
fn numbers_mean_what_they_do_in_tables_of_data() {
    for (separator, [first, second], expected, is_open) in [
        (';', ["1.250", "2,5"], [1250.0, 2.5], false),
        (';', ["1.250", "0.500"], [1.25, 0.5], false),
        (';', ["1.234,5", "1,250"], [1234.5, 1.25], false),
        ('\t', ["1,250", "2.5"], [1250.0, 2.5], false),
        (',', ["\"1,250\"", "7"], [1250.0, 7.0], false),
        (',', ["1.250", "1.5e3"], [1.25, 1500.0], false),
        (';', ["1.250", "7"], [1.25, 7.0], true),
        (';', ["1,250", "7"], [1.25, 7.0], true),
    ] {
        let rows = [["source", "target", "rate"], ["a", "b", first], ["b", "c", second]];
        let text = rows.map(|row| row.join(&separator.to_string())).join("\n");
        let parsed = read(&text);
        assert_eq!(rates(&parsed), expected.map(Some), "{text}");
        assert_eq!(!parsed.warnings.is_empty(), is_open, "{text}");
    }
    assert_eq!(rates(&read("0,0;2,5\n2,5;0,0\n")), [Some(2.5)]);
}

#[test]
fn what_a_file_shows_for_a_node_is_its_label() {
    let of_petgraph =
        |weight| serde_json::to_string(&line([json!(null), weight, json!(null)], [(); 2])).unwrap();
    for text in [
        "graph { a; b [label=oslo]; a -- b }".into(),
        "graph { 0; 1 [label=oslo]; 0 -- 1 }".into(),
        r#"graph [ node [ id 0 ] node [ id 1 label "oslo" ] edge [ source 0 target 1 ] ]"#.into(),
        r#"{"nodes": [{"id": 0}, {"id": 1, "name": "oslo"}], "links": [{"source": 0, "target": 1}]}"#.into(),
        r#"<graphml><key id="d0" for="node" attr.name="label"/><graph edgedefault="undirected"><node id="a"/>
           <node id="b"><data key="d0">oslo</data></node><edge source="a" target="b"/></graph></graphml>"#.into(),
        of_petgraph(json!({"Host": "oslo"})),
        of_petgraph(json!({"Host": {"gpu": "small", "hostname": "oslo"}})),
        of_petgraph(json!({"id": 7, "name": "oslo"})),
    ] {
        let topology = read(&text).topology;
        assert_eq!([0, 1].map(|node| topology.label(node)), [None, Some("oslo")], "{text}");
        let again = read(&write_with_labels(&topology)).topology;
        assert!(again == topology && again.label(1) == Some("oslo"), "{text}");
    }
}

#[test]
fn known_formats_are_refused_by_their_names() {
    for (text, name) in [
        ("?SNDlib native format; type: network\nNODES (\n a ( 0 1 )\n)", "SNDlib"),
        ("<?xml version=\"1.0\"?><gexf xmlns=\"http://gexf.net/1.3\"/>", "GEXF"),
        ("c a ring\np edge 2 1\ne 1 2\n", "DIMACS"),
        ("nodedef>name VARCHAR\na\nb\n", "GDF"),
        ("DL N=2\ndata:\n0 1\n1 0\n", "UCINET"),
    ] {
        for format in [None, Some(Format::EdgeList)] {
            let said = parse(text, format).unwrap_err().to_string();
            assert!(said.contains(name) && said.contains("not read"), "{said}");
        }
    }
}

#[test]
fn no_part_of_a_name_in_a_written_matrix_is_a_formula() {
    let topology = read("a;=1+1;b c\n").topology;
    let matrix = write(&topology, Format::AdjacencyCsv).unwrap();
    assert!(matrix.contains("a;'=1+1;b"), "{matrix}");
    assert_eq!(read(&matrix).topology, topology);
}
