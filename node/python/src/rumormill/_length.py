"""How many steps a training loop has left. That is read from the loops around the call of `step`, or from a `Trainer`.

Only names, attributes, arithmetic and `len` are evaluated, so nothing of the script runs twice.
The result is an estimate. A wrong one costs a pause, or members end a little apart. It never takes steps away from the
fastest script.
"""

import ast
import functools
import linecache
import math
import operator
from collections.abc import Callable, Collection, Iterator, Mapping
from contextlib import suppress
from types import CodeType, FrameType
from typing import Any, NamedTuple

from ._observe import frames_of_script, variables_of

Variables = Mapping[str, Any]

OPERATORS: dict[type, Callable[..., Any]] = {
    ast.Add: operator.add,
    ast.Sub: operator.sub,
    ast.Mult: operator.mul,
    ast.Div: operator.truediv,
    ast.FloorDiv: operator.floordiv,
    ast.USub: operator.neg,
}
FUNCTIONS: dict[str, Callable[..., Any]] = {
    "len": len,
    "int": int,
    "min": min,
    "max": max,
    "ceil": math.ceil,
    "range": range,
    "trange": range,
}
# These functions yield as many items as their first argument has.
WRAPPERS = {"tqdm", "track", "progress_bar", "log_every", "iter", "list", "enumerate", "zip"}
# The first and the last steps of a loop are all watched.
WATCHED_STEPS = 3
# Of the others, one in this number is.
OBSERVED_STEPS = 32


class Place(NamedTuple):
    """The statements of a function around one of its lines."""

    loops: tuple[ast.For | ast.While, ...]
    # Whether an `if` lies within the innermost loop, or anywhere if there is no loop.
    is_conditional: bool


class Position(NamedTuple):
    """How many turns a loop has, and which one this is. None if that is not known."""

    turns: int | None
    turn: int | None


class Limit(NamedTuple):
    """A counter at which a loop stops, if it counts steps."""

    counter: int
    left: int


class Length:
    """The steps of the script's present loop. `left` is None if they are not known."""

    def __init__(self, is_within_loop: bool, optimizer_steps: int = 0) -> None:
        """If this call is not yet within the training loop, the loops around it are no part of that."""
        self.phase, self.done, self.observed = 0, 0, 0
        self.left: int | None = None
        self.outside = set() if is_within_loop else {loop for frame in frames_of_script() for loop in loops_of(frame)}
        self.loop: Loop | None = None
        # The steps of the first loop that an earlier start of the script has taken. `done` does not count them.
        self.resumed_at = steps_before(frames_of_script(), optimizer_steps) if is_within_loop else 0
        self.knows_start, self.optimizer_steps = is_within_loop, optimizer_steps

    @property
    def position(self) -> int:
        """The steps of the present loop, with those before the script's checkpoint."""
        return self.done + (self.resumed_at if self.phase == 0 else 0)

    def count(self, steps: int, is_new_optimizer: bool) -> None:
        """Notes steps. It must be called from within the last one."""
        if not self.knows_start:
            self.resumed_at = steps_before(frames_of_script(), self.optimizer_steps, self.outside)
            self.knows_start = True
        has_ended, self.done = self.left == 0, self.done + steps
        self.left = self.left and max(self.left - steps, 0)
        if has_ended:
            self.phase, self.done = self.phase + 1, steps
        is_near = self.done <= WATCHED_STEPS or (self.left is not None and self.left < WATCHED_STEPS)
        is_due = self.done >= self.observed + OBSERVED_STEPS
        if not self.loop or self.loop.is_learning or is_near or is_due or is_new_optimizer:
            self.observe(has_ended)

    def begin_again(self) -> None:
        """The steps so far were no training."""
        self.done, self.left, self.loop = 0, None, None

    def observe(self, has_ended: bool = False) -> None:
        """Looks at the script's loops. It must be called from within a step."""
        frames = frames_of_script()
        name = name_of_loop(frames, self.outside)
        if self.loop and name != self.loop.name and not has_ended:
            self.phase, self.done = self.phase + 1, 1
        if not self.loop or has_ended or name != self.loop.name:
            self.loop = Loop(name, is_at_start=not self.loop or name != self.loop.name)
        self.observed, trainer = self.done, steps_of_trainer(frames)
        self.left = trainer.left if trainer else self.loop.left(frames, self.outside, self.done)


def name_of_loop(frames: list[FrameType], outside: set[ast.For | ast.While]) -> tuple[object, ...]:
    """The outermost loop, and the lines that have led to it."""
    name: list[object] = []
    for frame in frames:
        if loops := [loop for loop in loops_of(frame) if loop not in outside]:
            return (*name, loops[0])
        name.append((frame.f_code, frame.f_lineno))
    return ()


def outermost_loop() -> object:
    return name_of_loop(frames_of_script(), set())


class Loop:
    """What was seen of nested loops. The outer ones whose turn is known divide the steps into *blocks*, or epochs."""

    def __init__(self, name: tuple[object, ...], is_at_start: bool) -> None:
        self.name, self.is_at_start = name, is_at_start
        # A block, and the steps that were done at its first one. Then the steps of each block.
        self.start: tuple[int, int] | None = None
        self.block_steps: int | None = None
        # While that number is not known, each step is watched for the first one of a block.
        self.is_learning = False
        self.last_block: int | None = None
        # For each limit, its counter minus the steps that were done, and when that was first seen.
        self.offsets: dict[ast.AST, tuple[int, int]] = {}

    def left(self, frames: list[FrameType], outside: set[ast.For | ast.While], done: int) -> int | None:
        positions: list[Position] = []
        lefts, is_conditional = [], False
        for frame in frames:
            place = place_of(frame)
            loops = [loop for loop in place.loops if loop not in outside]
            is_conditional = place.is_conditional or (is_conditional and not loops)
            variables = variables_of(frame) if loops else {}
            for loop in loops:
                for test, (counter, left) in limits(loop, frame.f_lineno, not positions, variables):
                    offset, since = self.offsets.setdefault(test, (counter - done, done))
                    lefts += [left] * (offset == counter - done and since < done)
                positions.append(position(loop, variables))
        by_turns = self.left_by_turns(positions, is_conditional, done) if positions else None
        return min([*lefts, *([] if by_turns is None else [by_turns])], default=None)

    def left_by_turns(self, positions: list[Position], is_conditional: bool, done: int) -> int | None:
        blocks, block, inner = 1, 0, list(positions)
        while inner and (turns := inner[0].turns) is not None and (turn := inner[0].turn) is not None:
            blocks, block, inner = blocks * turns, block * turns + turn, inner[1:]
        is_first, is_next = self.start is None, self.last_block not in (None, block)
        first_block, first_done = self.start = self.start or (block, done)
        self.last_block = block
        if not inner:
            # With accumulated minibatches, a step takes several turns.
            if done > first_done and block > first_block:
                return (blocks - 1 - block) * (done - first_done) // (block - first_block)
            return None if is_conditional else blocks - 1 - block
        if is_first:
            counts = [own.turns for own in inner if own.turns is not None]
            is_known = len(counts) == len(inner) and self.is_at_start and not is_conditional
            self.block_steps = math.prod(counts) if is_known else None
            self.start = self.start if self.is_at_start else (-1, done)
        elif self.is_learning and is_next:
            self.block_steps = (done - first_done) // (block - first_block) if 0 <= first_block < block else None
            first_block, first_done = self.start = block, done
        elif self.block_steps and first_block + (done - first_done) // self.block_steps != block:
            self.block_steps, self.start = None, (-1, done)
        self.is_learning = not self.block_steps and blocks > 1
        if not self.block_steps:
            return None
        return max((blocks - first_block) * self.block_steps - (done - first_done) - 1, 0)


def steps_before(frames: list[FrameType], optimizer_steps: int, outside: Collection[ast.AST] = ()) -> int:
    """The steps that a loop skips because its script has loaded a checkpoint. Zero if it shows none.

    `range(500, 600)` and `range(first_epoch, epochs)` do. But `range(1, 11)` and `for seed in range(42, 45)` around
    another loop only number their turns.
    """
    if trainer := steps_of_trainer(frames):
        return trainer.counter
    loops: list[tuple[ast.For | ast.While, FrameType]] = []
    is_conditional = False
    for frame in frames:
        own = [(loop, frame) for loop in loops_of(frame) if loop not in outside]
        is_conditional = place_of(frame).is_conditional or (is_conditional and not own)
        loops += own
    if not loops or is_conditional:
        return 0
    (outermost, frame), variables = loops[0], variables_of(loops[0][1])
    if isinstance(outermost, ast.While):
        # Its counter may count tokens or seconds instead, so the optimizer must agree.
        counters = [limit.counter for _, limit in limits(outermost, frame.f_lineno, True, variables)]
        return next((own for own in counters if own > 0 and abs(own - optimizer_steps) <= own // 10), 0)
    inner = [position(loop, variables_of(frame)).turns or 0 for loop, frame in loops[1:]]
    return skipped_turns(outermost, variables, has_inner=bool(inner)) * math.prod(inner)


def skipped_turns(loop: ast.For, variables: Variables, has_inner: bool) -> int:
    items = loop.iter
    with suppress(Exception):
        while isinstance(items, ast.Call) and called(items) in WRAPPERS:
            items = items.args[0]
        rows = value_of(items, variables)
        rows = getattr(rows, "iterable", rows)
        is_literal = isinstance(items, ast.Call) and isinstance(items.args[0], ast.Constant)
        if isinstance(rows, range) and rows.step == 1 and not (is_literal and (has_inner or rows.start == 1)):
            return max(rows.start, 0)
    return 0


def steps_of_trainer(frames: list[FrameType]) -> Limit | None:
    """The `Trainer`s of Hugging Face and Lightning count a step when it is over."""
    for frame in frames:
        module = frame.f_globals.get("__name__", "")
        with suppress(Exception):
            if module == "transformers.trainer" and frame.f_code.co_name == "_inner_training_loop":
                state = variables_of(frame)["self"].state
                return Limit(int(state.global_step), max(int(state.max_steps - state.global_step - 1), 0))
            if module.endswith("loops.fit_loop") and "lightning" in module:
                trainer = variables_of(frame)["self"].trainer
                taken = trainer.global_step // len(trainer.optimizers)
                return Limit(int(taken), max(int(trainer.estimated_stepping_batches - taken - 1), 0))
    return None


def loops_of(frame: FrameType) -> tuple[ast.For | ast.While, ...]:
    return place_of(frame).loops


def place_of(frame: FrameType) -> Place:
    return place_in(frame.f_code, frame.f_lineno)


@functools.lru_cache(4096)
def place_in(code: CodeType, line: int) -> Place:
    loops: list[ast.For | ast.While] = []
    node: ast.AST | None = tree_of(code.co_filename)
    is_conditional = False
    while node := node and next((child for child in ast.iter_child_nodes(node) if has_line(child, line)), None):
        if isinstance(node, ast.FunctionDef | ast.Lambda):
            loops, is_conditional = [], False
        elif isinstance(node, ast.For | ast.While) and any(has_line(child, line) for child in node.body):
            loops, is_conditional = [*loops, node], False
        is_conditional |= isinstance(node, ast.If)
    return Place(tuple(loops), is_conditional)


def has_line(node: ast.AST, line: int) -> bool:
    return getattr(node, "lineno", math.inf) <= line <= (getattr(node, "end_lineno", None) or 0)


@functools.cache
def tree_of(file: str) -> ast.AST | None:
    try:
        return ast.parse("".join(linecache.getlines(file)))
    except (SyntaxError, ValueError):
        return None


def value_of(node: ast.expr, variables: Variables) -> Any:
    """Raises an exception for an expression that could have an effect."""
    match node:
        case ast.Constant(value):
            return value
        case ast.Name(name):
            return variables[name]
        case ast.Attribute(owner, name):
            return getattr(value_of(owner, variables), name)
        case ast.Subscript(owner, ast.Constant() | ast.Name() as key):
            if isinstance(holder := value_of(owner, variables), Mapping | tuple | list):
                return holder[value_of(key, variables)]
        case ast.UnaryOp(sign, operand):
            return OPERATORS[type(sign)](value_of(operand, variables))
        case ast.BinOp(left, sign, right):
            return OPERATORS[type(sign)](value_of(left, variables), value_of(right, variables))
        case ast.Call(_, args) if called(node) in FUNCTIONS:
            return FUNCTIONS[called(node)](*(value_of(arg, variables) for arg in args))
        case ast.Call(ast.Attribute(ast.Call(_, [rows, *_]) as order, "split"), [size]) if called(order) == "randperm":
            return [None] * math.ceil(value_of(rows, variables) / value_of(size, variables))
    raise ValueError(node)


def called(node: ast.expr) -> str:
    """The name of the function, if this is a call."""
    match node:
        case ast.Call(ast.Name(name) | ast.Attribute(_, name)):
            return name
    return ""


def position(loop: ast.For | ast.While, variables: Variables) -> Position:
    turns = turn = None
    if isinstance(loop, ast.For):
        items, target = loop.iter, loop.target
        with suppress(Exception):
            while isinstance(items, ast.Call) and called(items) in WRAPPERS:
                if called(items) == "enumerate" and isinstance(target, ast.Tuple):
                    starts = [*items.args[1:], *(keyword.value for keyword in items.keywords)]
                    turn = value_of(target.elts[0], variables) - sum(value_of(start, variables) for start in starts)
                items = items.args[0]
            rows = value_of(items, variables)
            turns, rows = len(rows), getattr(rows, "iterable", rows)
            if turn is None and isinstance(rows, range) and type(current := value_of(target, variables)) is int:
                turn = rows.index(current)
    return Position(turns, turn if turns and type(turn) is int and 0 <= turn < turns else None)


def limits(
    loop: ast.For | ast.While, line: int, is_outermost: bool, variables: Variables
) -> Iterator[tuple[ast.AST, Limit]]:
    """The tests like `while step < steps:` and `if step >= steps: break` of a loop. The step is taken at `line`."""
    for test, counter, limit, beyond, offset in tests_of(loop, line, is_outermost):
        with suppress(Exception):
            now, end = value_of(counter, variables), int(value_of(limit, variables)) + beyond
            if type(now) is int and end - now - offset >= 0:
                yield test, Limit(now, end - now - offset)


@functools.lru_cache(4096)
def tests_of(
    loop: ast.For | ast.While, line: int, is_outermost: bool
) -> list[tuple[ast.AST, ast.expr, ast.expr, bool, bool]]:
    """Each test with its counter and limit, whether the counter must pass the limit, and whether it lacks this step."""
    ends = [own for own in loop.body if isinstance(own, ast.If) and isinstance(own.body[-1], ast.Break | ast.Return)]
    tests = [(own.test, (ast.GtE, ast.Eq), ast.Gt) for own in ends]
    tests += [(loop.test, (ast.Lt, ast.NotEq), ast.LtE)] if isinstance(loop, ast.While) else []  # type: ignore[list-item]
    targets = {ast.unparse(node) for node in ast.walk(loop.target)} if isinstance(loop, ast.For) else set()
    counted = {
        ast.unparse(own.target) for own in ast.walk(loop) if isinstance(own, ast.AugAssign) and own.lineno < line
    }
    found: list[tuple[ast.AST, ast.expr, ast.expr, bool, bool]] = []
    for test, reaches, passes in tests:
        for part in test.values if isinstance(test, ast.BoolOp) else [test]:
            if isinstance(part, ast.Compare) and isinstance(part.ops[0], (*reaches, passes)):
                name = ast.unparse(part.left)
                # The turns of an inner loop begin anew, so a limit on them ends only an epoch.
                if is_outermost or name not in targets:
                    lacks_step = part.lineno < line if name in targets else name not in counted
                    found.append((part, part.left, part.comparators[0], isinstance(part.ops[0], passes), lacks_step))
    return found
