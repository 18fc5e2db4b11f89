"""Measures the CPU time that each member needs for a linear head, as one of separate processes. Prints CSV.

Run it in the folder into which `../language/forward-only/write_data.py` has written the rows.
`rival` as the program embeds the rows with transformers, and fits scikit-learn's logistic regression with a cross-validated penalty.
"""

import argparse
import csv
import json
import os
import resource
import subprocess
import sys
import tempfile
import time
from pathlib import Path

sys.path.insert(0, str(Path(__file__).parent.parent / "language" / "forward-only"))
from tasks import CLASSIFIERS, file

PORT = 7300


def children_s() -> float:
    usage = resource.getrusage(resource.RUSAGE_CHILDREN)
    return usage.ru_utime + usage.ru_stime


def measure(args: argparse.Namespace, members: int, seed: int) -> list[float]:
    """The CPU seconds of `init` and of the busiest honest node, and the accuracy on all held-out rows."""
    flags = [f"--weights={args.model}", f"--data={args.train}", f"--test={args.test}"]
    if args.decoder:
        template, words = CLASSIFIERS[args.task]
        flags += [f"--template={template}", "--labels=" + ",".join(f"{label}:{word}" for label, word in words.items())]
        # The usual length. Nodes that share two cores would reach the default time limit before.
        flags += ["--rounds=900"]
    before_s = children_s()
    init = [args.program, "init", f"--members={members}", "--method=spsa", f"--seed={seed}", "--lab"]
    subprocess.run([*init, *flags], check=True, capture_output=True)
    init_s = children_s() - before_s
    Path("liar.toml").write_text(Path("run.toml").read_text() + '\n[faults]\nkind = "sign-flip"\n')
    nodes = []
    for node in range(members):
        command = [args.program, "node", "--no-page", "--no-mdns", f"--data-dir={node}", f"--peer=127.0.0.1:{PORT}"]
        command += [f"--listen=/ip4/127.0.0.1/tcp/{PORT + node}"]
        command += ["--run=liar.toml"] if node >= members - args.liars else []
        nodes.append(subprocess.Popen(command, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL))
    times_s = []
    for process in nodes:
        before_s = children_s()
        process.wait()
        times_s.append(children_s() - before_s)
    ended = subprocess.run([args.program, "eval", "--data-dir=0", "--json"], check=True, capture_output=True)
    return [init_s, max(times_s[: members - args.liars]), json.loads(ended.stdout)["accuracy"]]


def rival(args: argparse.Namespace) -> list[float]:
    import torch
    from sklearn.linear_model import LogisticRegressionCV
    from sklearn.preprocessing import StandardScaler
    from transformers import AutoModel, AutoTokenizer

    # Idle threads would spin, and add to the CPU time.
    torch.set_num_threads(1)
    tokenizer = AutoTokenizer.from_pretrained(args.model, padding_side="right")
    tokenizer.pad_token = tokenizer.pad_token or tokenizer.eos_token
    model = AutoModel.from_pretrained(args.model, dtype=torch.float32)
    template = CLASSIFIERS[args.task].template if args.decoder else "{}"

    def embedded(unsorted: list[dict[str, str]]) -> tuple[torch.Tensor, list[str]]:
        rows = sorted(unsorted, key=lambda row: len(row["text"]))
        states = []
        for first in range(0, len(rows), 32):
            texts = [template.format(row["text"]) for row in rows[first : first + 32]]
            tokens = tokenizer(texts, padding=True, return_tensors="pt")
            with torch.no_grad():
                hidden = model(**tokens).last_hidden_state
            mask = tokens["attention_mask"]
            last = hidden[torch.arange(len(texts)), mask.sum(1) - 1]
            states.append(last if args.decoder else (hidden * mask[..., None]).sum(1) / mask.sum(1, keepdim=True))
        return torch.cat(states), [row["label"] for row in rows]

    train, test = (list(csv.DictReader(path.open())) for path in (args.train, args.test))
    began_s = time.process_time()
    test_x, test_y = embedded(test)
    x, y = embedded(train)
    scaler = StandardScaler().fit(x)
    head = LogisticRegressionCV(Cs=[10 ** (-half / 2) for half in range(2, 9)], scoring="accuracy", max_iter=1000).fit(scaler.transform(x), y)
    accuracy = head.score(scaler.transform(test_x), test_y)
    return [0, time.process_time() - began_s, accuracy]


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("program", help="the whole path of rumormill, or `rival`")
    parser.add_argument("model", type=lambda path: Path(path).absolute())
    parser.add_argument("task", choices=CLASSIFIERS)
    parser.add_argument("--decoder", action="store_true", help="the model needs a template and the labels' words")
    parser.add_argument("--members", type=int, nargs="+", default=[1, 4])
    parser.add_argument("--liars", type=int, default=0)
    parser.add_argument("--seeds", type=int, nargs="+", default=[1])
    args = parser.parse_args()
    args.train, args.test = (Path(file(args.task, split)).resolve() for split in ("train", "test"))
    print("program,model,task,members,liars,seed,init_cpu_s,cpu_s,accuracy")
    for members in [1] if args.program == "rival" else args.members:
        for seed in args.seeds:
            with tempfile.TemporaryDirectory() as folder:
                os.chdir(folder)
                os.environ["XDG_DATA_HOME"] = folder
                init_s, cpu_s, accuracy = rival(args) if args.program == "rival" else measure(args, members, seed)
            program = Path(args.program).name
            case = f"{program},{args.model.name},{args.task},{members},{args.liars},{seed}"
            print(f"{case},{init_s:.1f},{cpu_s:.1f},{accuracy:.4f}", flush=True)


if __name__ == "__main__":
    main()
