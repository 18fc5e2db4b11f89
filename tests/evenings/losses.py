"""Finds trained weights that were lost: replaced without a copy, or gone with the command.

It trusts no count of steps. It measures the weights themselves, which `script.py` notes around each step.
"""

import itertools
import subprocess
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import task
import torch
from draw import Member
from play import Seen
from safetensors.torch import load_file
from torch.nn.utils import parameters_to_vector, vector_to_parameters

# Any merge may undo this number of steps, and a twentieth of all.
SLACK_STEPS = 20
# A killed script may lose the steps of this number of seconds, but for those of its checkpoint.
KILLED_S = 90
# Weights are older than others if they are this number of points worse, on the common rows and on the member's own.
POINTS, ROWS = 2.0, 10_000
# Accuracy swings by a few points from step to step. So a loss within a start must last for this number of steps.
NOISE_STEPS = 10
# The number of the largest changes of a start's weights that are measured.
JUMPS = 5


class Start:
    """The steps of one start of a script, and the weights before and after each."""

    def __init__(self, folder: Path, steps: list[dict[str, Any]], size: int) -> None:
        numbers = bytearray((folder / f"weights-{steps[0]['loaded']}").read_bytes())
        weights = torch.frombuffer(numbers, dtype=torch.half, count=2 * size * len(steps))
        self.steps = steps
        self.before, self.after = weights.view(-1, 2, size).unbind(1)

    def at_stake(self, index: int) -> list[torch.Tensor]:
        """What must not be lost after the step of this index. Accuracy is noisy, so the worse of two weights counts."""
        earlier = index - SLACK_STEPS - self.steps[index]["step"] // 20
        return [self.after[index], self.before[max(earlier, 0)]]

    def last_safe(self, killed_at: float | None) -> int:
        """The index of its last step that no kill may undo."""
        if killed_at is None or killed_at < self.steps[0]["loaded"]:
            return len(self.steps) - 1
        safe = [at for at, step in enumerate(self.steps) if step["is_saved"] or step["at"] < killed_at - KILLED_S]
        return max(safe, default=0)

    def jumps(self) -> list[int]:
        """The indices of the steps after which rumormill has changed the weights most."""
        lengths = (self.before[1:] - self.after[:-1]).float().norm(dim=1)
        return [int(index) for index in lengths.topk(min(JUMPS, len(lengths))).indices]


class Losses:
    def __init__(self, member: Member, seen: Seen, program: Path) -> None:
        self.member, self.seen, self.program, self.model = member, seen, program, task.new_model()
        size = len(parameters_to_vector(self.model.parameters()))
        groups = itertools.groupby(seen.steps(), key=lambda step: step["loaded"])
        self.starts = [Start(seen.folder, list(steps), size) for _, steps in groups]

    def scores(self, weights: torch.Tensor) -> torch.Tensor:
        vector_to_parameters(weights.float().clone(), self.model.parameters())
        return torch.tensor(
            [task.accuracy(self.model, shift, ROWS) for shift in dict.fromkeys([None, self.member.shift])]
        )

    def drop(self, at_stake: list[torch.Tensor], kept: list[torch.Tensor]) -> float:
        """The points by which the best of the kept weights is worse than what was at stake."""
        before = torch.stack([self.scores(weights) for weights in at_stake]).min(0).values
        return min((float((before - self.scores(weights)).min()) for weights in kept), default=100.0)

    def of_file(self, tensors: dict[str, torch.Tensor]) -> torch.Tensor:
        return torch.cat([tensors[name].flatten() for name, _ in self.model.named_parameters()])

    def named_backups(self) -> list[torch.Tensor]:
        files = (self.seen.folder / "node/unsent").glob("*.safetensors")
        return [self.of_file(load_file(path)) for path in files if path.name in self.seen.log()]

    def last_files(self) -> list[torch.Tensor]:
        """What the user has at the end: the script's files, the backups that were named, and the run's model."""
        folder, kept = self.seen.folder, self.named_backups()
        if (folder / "model.pt").exists():
            kept.append(self.of_file(torch.load(folder / "model.pt")))
        export: list[str | Path] = [self.program, "export", "--data-dir=node", "--out=agreed.safetensors"]
        if subprocess.run(export, cwd=folder, capture_output=True, check=False).returncode == 0:
            kept.append(self.of_file(load_file(folder / "agreed.safetensors")))
        return kept

    def goes_back(self, start: Start, index: int) -> bool:
        """Whether the change after this step leads nearer to much older weights. Other merges are part of training."""
        earlier = [other.before for other in self.starts[: self.starts.index(start)]]
        older = torch.cat([*earlier, start.before[:index]])[:-SLACK_STEPS]
        new = start.before[index + 1].float()
        return bool(((older.float() - new).norm(dim=1) < (start.after[index].float() - new).norm()).any())

    def faults(self, name: str) -> Iterator[str]:
        for start, following in itertools.zip_longest(self.starts, self.starts[1:]):
            for index in start.jumps():
                is_at_risk = not start.steps[index]["has_backup"] and self.goes_back(start, index)
                kept = list(start.before[index + 1 : index + 1 + NOISE_STEPS])
                if is_at_risk and (drop := self.drop(start.at_stake(index), kept)) > POINTS:
                    yield f"lost: {name} loses {drop:.1f} points in its step {start.steps[index]['step']}"
            kept = [following.before[0], *self.named_backups()] if following else self.last_files()
            if (drop := self.drop(start.at_stake(start.last_safe(self.seen.killed_at)), kept)) > POINTS:
                yield f"lost: {name} loses {drop:.1f} points at {'a restart' if following else 'its end'}"
