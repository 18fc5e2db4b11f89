"""Adapters mean the same in PEFT and here: exported ones for three families, and one that PEFT has written."""

import subprocess
import sys

import peft
import tokenizers
import torch
import transformers

WORDS = ["?", *(f"w{number}" for number in range(40))]
SIZES = {"vocab_size": len(WORDS), "hidden_size": 32, "num_hidden_layers": 2, "num_attention_heads": 4}
SIZES |= {"max_position_embeddings": 64, "bos_token_id": None, "eos_token_id": None}
GATED = {"intermediate_size": 48, "num_key_value_heads": 2, "initializer_range": 0.3}
CONFIGS = {
    "llama": transformers.LlamaConfig(**SIZES, **GATED),
    "qwen2": transformers.Qwen2Config(**SIZES, **GATED),
    "opt": transformers.OPTConfig(**SIZES, ffn_dim=48, init_std=0.3),
}
load = transformers.AutoModelForCausalLM.from_pretrained


def rumormill(*args):
    return subprocess.run([sys.argv[1], *args], check=True, stdout=subprocess.PIPE, text=True).stdout


torch.manual_seed(1)
torch.set_grad_enabled(False)
tokenizer = tokenizers.Tokenizer(tokenizers.models.WordLevel({word: id for id, word in enumerate(WORDS)}, "?"))
tokenizer.pre_tokenizer = tokenizers.pre_tokenizers.Whitespace()
with open("text.txt", "w") as text:
    text.writelines(" ".join(WORDS[1 + line % 9 :]) + "\n" for line in range(40))
prompt = torch.tensor([[4, 5, 6, 7]])

for name, config in CONFIGS.items():
    transformers.AutoModelForCausalLM.from_config(config).save_pretrained(name)
    tokenizer.save(f"{name}/tokenizer.json")
    flags = f"--weights {name} --data text.txt --tokens 16 --lora 2 --batch 8 --export {name}-tuned"
    rumormill(*f"local --no-page --nodes 1 --rounds 16 {flags}".split())
    merged = load(f"{name}-tuned")(prompt).logits
    adapted = peft.PeftModel.from_pretrained(load(name), f"{name}-tuned/adapter")(prompt).logits
    assert (merged - load(name)(prompt).logits).abs().max() > 0.05, name
    assert (merged - adapted).abs().max() < 0.001, name

options = {"r": 4, "lora_alpha": 6, "use_rslora": True, "alpha_pattern": {"v_proj": 3}, "init_lora_weights": False}
model = peft.get_peft_model(load("llama"), peft.LoraConfig(task_type="CAUSAL_LM", **options))
model.save_pretrained("theirs")
expected = [WORDS[id] for id in model.generate(input_ids=prompt, max_new_tokens=20)[0, 4:]]
chat = ["chat", "llama", "w3 w4 w5 w6", "--temperature", "0", "--max-tokens", "20"]
answer = rumormill(*chat, "--adapter", "theirs").split()
assert answer == expected, (answer, expected)
assert rumormill(*chat).split() != expected
