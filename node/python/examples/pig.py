"""Plays the dice game Pig against a fixed strategy. It reads a seed and two parameters, and prints 1 if it loses.

rumormill local --minimize pig.csv --evaluations 20000 -- python pig.py
"""

import random
import sys

for line in sys.stdin:
    seed, hold, catch_up = map(float, line.split())
    dice, scores, player = random.Random(seed), [0, 0], int(seed) % 2
    while max(scores) < 100:
        aim = hold + catch_up * (scores[1] - scores[0]) if player == 0 else 20
        turn = 0
        while turn < min(max(aim, 1), 100 - scores[player]) and (roll := dice.randint(1, 6)) > 1:
            turn += roll
        scores[player] += turn if roll > 1 else 0
        player = 1 - player
    print(int(scores[1] >= 100), flush=True)
