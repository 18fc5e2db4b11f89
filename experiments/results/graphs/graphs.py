"""Writes the graphs of this page with 16 or 64 nodes as edge lists: python graphs.py NODES

It needs `networkx` and `topohub`, which has the backbones of the Internet Topology Zoo (Knight et al. 2011).
"""

import sys

import networkx as nx
import topohub

BACKBONES = {16: "BtAsiaPac", 64: "Uninett2011"}


def main() -> None:
    nodes = int(sys.argv[1])
    side = round(nodes**0.5)
    graphs = {
        "barbell": nx.barbell_graph(nodes // 2 - 2, 4),
        "lollipop": nx.lollipop_graph(nodes - 6, 6),
        "cliques": nx.barbell_graph(nodes // 2, 0),
        "grid": nx.grid_2d_graph(side, side),
        "backbone": nx.node_link_graph(topohub.get(f"topozoo/{BACKBONES[nodes]}")),
    }
    for name, graph in graphs.items():
        nx.write_edgelist(nx.convert_node_labels_to_integers(graph), f"{name}.txt", data=False)


if __name__ == "__main__":
    main()
