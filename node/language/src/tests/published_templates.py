"""Writes a folder for each published chat template: python published_templates.py TEMPLATES OUT

TEMPLATES has the templates as the package `trl` keeps them. A folder gets a tokenizer, conversations, and their tokens
by transformers. Each answer is found by a marker in a second rendering, between the known marks of its family.
"""

import copy
import json
import re
import sys
from pathlib import Path

from tokenizers import ByteLevelBPETokenizer
from transformers import PreTrainedTokenizerFast
from transformers.utils import chat_template_utils

MARKER = "\ue005"

# What stands before an answer, and what ends it.
CHATML = (r"<\|im_start\|>assistant\n", r"<\|im_end\|>")
LLAMA = (r"assistant<\|end_header_id\|>\n\n", r"<\|eot_id\|>")
MISTRAL = (r"\[/INST]|\[/TOOL_RESULTS]", "</s>")
DEEPSEEK = ("<｜Assistant｜>|<｜tool▁outputs▁end｜>", "<｜end▁of▁sentence｜>|<｜tool▁call▁end｜>")

# These have no place for calls, which are therefore refused.
WITHOUT_CALLS = ["llama3", "smollm2", "smollm3"]

FAMILIES = {
    **dict.fromkeys(["qwen2_5", "qwen3", "qwen3_instruct_2507", "smollm2", "smollm3", "two_templates"], CHATML),
    **dict.fromkeys(["llama3", "llama3_1", "llama3_2"], LLAMA),
    **dict.fromkeys(["mistral_7b_v0_3", "mistral_nemo"], MISTRAL),
    **dict.fromkeys(["deepseek_r1_distill", "deepseek_r1_distill_v2"], DEEPSEEK),
}

PROPERTIES = {"town": {"type": "string"}, "days": {"type": "integer"}, "exact": {"type": "boolean", "default": False}}
PARAMETERS = {"type": "object", "properties": PROPERTIES, "required": ["town"]}
TOOLS = [{"type": "function", "function": {"name": "weather", "description": "It's <warm> & dry?", "parameters": PARAMETERS}}]


def message(role, content, **more):
    return {"role": role, "content": content, **more}


def conversations(name):
    asked = [message("user", "Is it positive or negative? It was fine."), message("assistant", "positive")]
    again = [message("user", "Awful, not positive: negative?"), message("assistant", "negative")]
    thought = [message("user", "Why is it blue? ü 漢"), message("assistant", "<think>\nLight.\n</think>\n\nRayleigh.")]
    system = [message("system", "Say positive or negative.")]
    for messages in [asked, asked + again, system + asked, system + asked + again, thought, thought + asked, asked + thought]:
        yield {"messages": messages}
    for key in ["reasoning_content", "thinking", "reasoning"]:
        yield {"messages": [*asked, again[0], message("assistant", "negative", **{key: "It is awful."})]}
    yield {"messages": asked, "tools": TOOLS}
    if name in WITHOUT_CALLS:
        return
    arguments = {"town": "Köln", "days": 2, "margin": 1e-5}
    function = {"name": "weather", "arguments": json.dumps(arguments) if FAMILIES[name] == DEEPSEEK else arguments}
    call = message("assistant", None, tool_calls=[{"id": "abcdefghi", "type": "function", "function": function}])
    result = [message("tool", "Rain.", tool_call_id="abcdefghi"), message("assistant", "Rain.")]
    for messages in [[asked[0], call], [asked[0], call, *result], [*system, asked[0], call, *result, *again]]:
        yield {"messages": messages, "tools": TOOLS}


def rendered(tokenizer, row):
    """`apply_chat_template` removes a null text, which the templates of DeepSeek need. So this goes past it."""
    if "message['content'] is none" not in str(tokenizer.chat_template):
        return tokenizer.apply_chat_template(row["messages"], tools=row.get("tools"), tokenize=False)
    render = chat_template_utils.render_jinja_template
    return render([row["messages"]], chat_template=tokenizer.chat_template, **tokenizer.special_tokens_map)[0][0]


def answer_spans(tokenizer, row, family):
    whole = rendered(tokenizer, row)
    for number in (number for number, message in enumerate(row["messages"]) if message["role"] == "assistant"):
        marked = copy.deepcopy(row)
        answer = marked["messages"][number]
        if answer["content"]:
            answer["content"] += MARKER
        else:
            answer["tool_calls"][0]["function"]["name"] += MARKER
        before, after = rendered(tokenizer, marked).split(MARKER)
        assert before + after == whole
        *_, header = re.finditer(family[0], before)
        yield header.end(), len(before) + re.search(family[1], after).end()


def expected(tokenizer, row, family):
    """The tokens up to the last answer's end, and whether each one ends within an answer."""
    spans = list(answer_spans(tokenizer, row, family))
    encoded = tokenizer(rendered(tokenizer, row), add_special_tokens=False, return_offsets_mapping=True)
    ends = [end for _, end in encoded["offset_mapping"] if end <= spans[-1][1]]
    weights = [float(any(start < end <= stop for start, stop in spans)) for end in ends]
    return {"ids": encoded["input_ids"][: len(ends)], "weights": weights}


def tokenizer_of(template, name):
    learned = ByteLevelBPETokenizer()
    marks = sorted({"<s>", "</s>", *re.findall(r"<[|｜][\w▁]+[|｜]>|\[/?[A-Z_]+]", str(template))})
    texts = [json.dumps(row, ensure_ascii=False) for row in conversations(name)]
    learned.train_from_iterator(texts, vocab_size=500, special_tokens=marks, show_progress=False)
    return PreTrainedTokenizerFast(tokenizer_object=learned._tokenizer, bos_token="<s>", eos_token="</s>", chat_template=template)


class Clock(chat_template_utils.datetime):
    @classmethod
    def now(cls):
        return cls(2024, 7, 26)


chat_template_utils.datetime = Clock
templates, out = map(Path, sys.argv[1:])
for name, family in FAMILIES.items():
    if name == "two_templates":
        template = {"default": (templates / "smollm2.jinja").read_text(), "tool_use": (templates / "qwen2_5.jinja").read_text()}
    else:
        template = (templates / f"{name}.jinja").read_text("utf-8")
    tokenizer = tokenizer_of(template, name)
    tokenizer.save_pretrained(out / name)
    rows = list(conversations(name))
    (out / name / "rows.jsonl").write_text("".join(json.dumps(row) + "\n" for row in rows))
    (out / name / "expected.json").write_text(json.dumps([expected(tokenizer, row, family) for row in rows]))
