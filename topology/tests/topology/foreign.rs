//! Files of other programs: petgraph's own output, weights, and headers.

use petgraph::dot::{Config, Dot};
use petgraph::graph::UnGraph;
use rumormill_topology::Warning;
use rumormill_topology::format::{Parsed, parse};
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
