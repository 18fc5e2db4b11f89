"""Lets a UCI chess engine with other options play against its defaults, and prints the share of points it loses.

    rumormill local --minimize engine.csv --evaluations 2000 -- python engine.py toga2 engine.csv
    python engine.py toga2 parameters.csv --games 400      # the score of a table, with its standard error

It needs the package `chess`. The table names the options. A seed draws an opening, which is played with both colors.
"""

import argparse
import csv
import random
import statistics
import sys

import chess
import chess.engine

parser = argparse.ArgumentParser(description=__doc__)
parser.add_argument("engine")
parser.add_argument("table")
parser.add_argument("--depth", type=int, default=2)
parser.add_argument("--games", type=int, help="play so many games with the table's values, instead of reading lines")
args = parser.parse_args()
with open(args.table, newline="") as file:
    rows = list(csv.reader(file))
tuned, usual = (chess.engine.SimpleEngine.popen_uci(args.engine) for _ in range(2))


def opening(seed: int) -> chess.Board:
    board, moves = chess.Board(), random.Random(seed)
    while board.ply() < 6 and not board.is_game_over():
        board.push(moves.choice(list(board.legal_moves)))
    return board


def play(board: chess.Board, color: chess.Color) -> float:
    """The points of the tuned engine. A game of 100 moves is a draw."""
    game = object()
    while not (outcome := board.outcome()) and board.ply() < 200 and not board.is_repetition():
        engine = tuned if board.turn == color else usual
        board.push(engine.play(board, chess.engine.Limit(depth=args.depth), game=game).move or chess.Move.null())
    return 0.5 if outcome is None or outcome.winner is None else float(outcome.winner == color)


def score(seed: int, values: list[str]) -> float:
    tuned.configure({row[0]: int(value) for row, value in zip(rows, values, strict=True)})
    return (play(opening(seed), chess.WHITE) + play(opening(seed), chess.BLACK)) / 2


with tuned, usual:
    for engine in tuned, usual:
        # The book would hide the options, and a large hash table takes long to clear.
        engine.configure({name: value for name, value in [("OwnBook", False), ("Hash", 4)] if name in engine.options})
    if args.games:
        # The calls of a run have lower seeds, so these openings are fresh.
        scores = [score(2**31 + pair, [row[1] for row in rows]) for pair in range(args.games // 2)]
        print(f"{statistics.mean(scores):.1%} ± {statistics.stdev(scores) / len(scores) ** 0.5:.1%}")
    else:
        for line in sys.stdin:
            seed, *values = line.split()
            print(1 - score(int(seed), values), flush=True)
