"""The most likely tokens after some prompts by transformers, for the tests. The tests write the models.

RUMORMILL_MODELS=/tmp/models cargo test -p rumormill-language completions_of_transformers
python completions.py /tmp/models > completions.json   (torch 2.16, transformers 5.27)
"""

import json
import sys
from pathlib import Path

import torch
from transformers import AutoModelForCausalLM

completions = {}
for folder in sorted(path.parent for path in Path(sys.argv[1]).glob("*/prompts.json")):
    model = AutoModelForCausalLM.from_pretrained(folder).eval()
    for prompt in json.loads((folder / "prompts.json").read_text()):
        tokens = torch.tensor([prompt])
        found = model.generate(tokens, attention_mask=torch.ones_like(tokens), do_sample=False, max_new_tokens=12)
        completions.setdefault(folder.name, []).append(found[0, len(prompt):].tolist())
json.dump(completions, sys.stdout)
print()
