"""Conversations as transformers renders them, for the tests.

python chat_templates.py > chat_renderings.json   (transformers 5.27, jinja2 3.1)
"""

import json
import sys
from pathlib import Path

from transformers.utils import chat_template_utils as utils

CONVERSATIONS = [
    [("user", "What is the smallest prime?")],
    [("system", " Be kind. "), ("user", "Hi\n"), ("assistant", "<think>\nHm.\n</think>\n\nHello, <you> & it's me!\n"),
     ("user", "Why is the sky\nblue? ü 漢"), ("assistant", "Rayleigh.")],
]


class Clock(utils.datetime):
    @classmethod
    def now(cls):
        return cls(2024, 7, 26)


utils.datetime = Clock
renderings = {}
for name, template in json.loads(Path(__file__).with_name("chat_templates.json").read_text()).items():
    compiled = utils._compile_jinja_template(template)
    renderings[name] = [
        {"messages": messages, "add_generation_prompt": prompt, "text": compiled.render(
            messages=messages, tools=None, documents=None, add_generation_prompt=prompt, bos_token="<s>", eos_token="</s>")}
        for messages in ([{"role": role, "content": content} for role, content in talk] for talk in CONVERSATIONS)
        for prompt in (False, True)
    ]
json.dump(renderings, sys.stdout, indent=1, ensure_ascii=False)
print()
