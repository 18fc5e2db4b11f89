"""Small GGUF files with their values, tokens and losses by other programs, for the tests.

python gguf_files.py TEXT.txt gguf   (gguf 0.19, sentencepiece 0.2, tokenizers 0.23, torch 2.16, transformers 5.27, llama.cpp)

TEXT.txt is any English text. The tokenizers learn their words from it.
"""

import io
import json
import sys
import tempfile
import urllib.request
from pathlib import Path

import numpy as np
import sentencepiece
import torch
import xllamacpp
from gguf import GGUFWriter, GGMLQuantizationType as Type, TokenType
from gguf.quants import dequantize, quantize
from tokenizers import Tokenizer, models, pre_tokenizers, trainers
from transformers import LlamaConfig, LlamaForCausalLM, Qwen2Config, Qwen2ForCausalLM

TEXTS = [
    "Before we proceed any further, hear me speak.",
    "You've 1234567 dogs;  it's 3.50 more\n\n  than I'LL pay\tnow  ",
    "Café déjà vu – 東京 🙂 ①②",
    "<s>a</s> <|end|>b<|tool|> c",
]
HIDDEN, INNER, HEADS, KEYS, LAYERS = 32, 64, 4, 2, 2
random = np.random.default_rng(7)

# The number of bytes per block, and the places of the 16-bit numbers in it, which must stay finite.
RANDOM = {
    Type.Q2_K: (84, [80, 82]),
    Type.Q3_K: (110, [108]),
    Type.Q4_K: (144, [0, 2]),
    Type.Q5_K: (176, [0, 2]),
    Type.Q6_K: (210, [208]),
}


def types(path):
    """A row of 256 values in every type, and the same values as 32-bit numbers."""
    writer = GGUFWriter(path, "llama")
    for kind in [Type.F16, Type.BF16, Type.Q4_0, Type.Q4_1, Type.Q5_0, Type.Q5_1, Type.Q8_0, *RANDOM]:
        if kind in RANDOM:
            size, places = RANDOM[kind]
            data = random.integers(0, 256, size, np.uint8)
            for place in places:
                data[place : place + 2] = np.array([random.uniform(0.01, 0.1)], np.float16).view(np.uint8)
            data = data.reshape(1, -1)
        else:
            data = quantize(random.normal(size=(1, 256)).astype(np.float32), kind)
        wide = dequantize(data, kind).astype(np.float32)
        if kind == Type.F16:
            writer.add_tensor(kind.name, data)
        else:
            writer.add_tensor(kind.name, data, raw_dtype=kind)
        writer.add_tensor(f"{kind.name}.wide", wide.reshape(1, 256))
    finish(writer)


def finish(writer):
    writer.write_header_to_file()
    writer.write_kv_data_to_file()
    writer.write_tensors_to_file()
    writer.close()


def neighbors(w, heads):
    """The order in which llama.cpp has the rows of queries and keys of a llama model."""
    return w.reshape(heads, 2, w.shape[0] // heads // 2, -1).swapaxes(1, 2).reshape(w.shape)


def model(path, family, tokenizer, words, kinds):
    """Writes a random model. Returns it in transformers."""
    sizes = dict(vocab_size=words, hidden_size=HIDDEN, intermediate_size=INNER, num_hidden_layers=LAYERS,
                 num_attention_heads=HEADS, num_key_value_heads=KEYS, max_position_embeddings=64, rms_norm_eps=1e-5)
    if family == "llama":
        scaling = dict(rope_type="llama3", factor=8.0, low_freq_factor=1.0, high_freq_factor=4.0,
                       original_max_position_embeddings=8192, rope_theta=5e5)
        reference = LlamaForCausalLM(LlamaConfig(**sizes, rope_parameters=scaling, tie_word_embeddings=True))
    else:
        rope = dict(rope_type="default", rope_theta=1e6)
        reference = Qwen2ForCausalLM(Qwen2Config(**sizes, rope_parameters=rope, tie_word_embeddings=False))
    writer = GGUFWriter(path, family)
    writer.add_type("model")
    writer.add_context_length(64)
    writer.add_embedding_length(HIDDEN)
    writer.add_block_count(LAYERS)
    writer.add_feed_forward_length(INNER)
    writer.add_head_count(HEADS)
    writer.add_head_count_kv(KEYS)
    writer.add_layer_norm_rms_eps(1e-5)
    writer.add_rope_freq_base(5e5 if family == "llama" else 1e6)
    tokenizer(writer)
    names = {"input_layernorm": "attn_norm", "self_attn.q_proj": "attn_q", "self_attn.k_proj": "attn_k",
             "self_attn.v_proj": "attn_v", "self_attn.o_proj": "attn_output", "post_attention_layernorm": "ffn_norm",
             "mlp.gate_proj": "ffn_gate", "mlp.up_proj": "ffn_up", "mlp.down_proj": "ffn_down"}
    state = reference.state_dict()
    for at, (name, value) in enumerate(sorted(state.items())):
        if name == "lm_head.weight" and family == "llama":
            continue
        part, end = name.removeprefix("model.").rsplit(".", 1)
        if part.startswith("layers."):
            _, layer, part = part.split(".", 2)
            own = f"blk.{layer}.{names[part]}.{end}"
        else:
            own = {"embed_tokens": "token_embd", "norm": "output_norm", "lm_head": "output"}[part] + f".{end}"
        values = (0.5 * random.normal(size=value.shape) + ("norm" in part)).astype(np.float32)
        turn = {"attn_q": HEADS, "attn_k": KEYS}.get(own.split(".")[-2]) if family == "llama" else None
        if values.ndim == 1:
            writer.add_tensor(own, neighbors(values, turn) if turn else values)
        else:
            kind = kinds[at % len(kinds)]
            data = quantize(values, kind)
            values = dequantize(data, kind).reshape(values.shape)
            # Rows are whole blocks, so they can be reordered.
            writer.add_tensor(own, neighbors(data, turn) if turn else data, raw_dtype=kind)
        state[name] = torch.tensor(values)
    if family == "llama":
        # As llama.cpp's converter does it for Llama 3.
        length = 2 * np.pi * 5e5 ** (np.arange(0, HIDDEN // HEADS, 2) / (HIDDEN // HEADS))
        smooth = np.clip((8192 / length - 1) / 3, 0, 1)
        writer.add_tensor("rope_freqs.weight", (1 / ((1 - smooth) / 8 + smooth)).astype(np.float32))
        state["lm_head.weight"] = state["model.embed_tokens.weight"]
    finish(writer)
    reference.load_state_dict(state)
    return reference.eval()


def pieces(text):
    """A tokenizer of the kind `llama`. Returns what writes it, the number of its tokens, and what encodes."""
    out = io.BytesIO()
    sentencepiece.SentencePieceTrainer.train(
        sentence_iterator=iter(text.splitlines()), model_writer=out, model_type="bpe", vocab_size=340,
        byte_fallback=True, character_coverage=0.98, add_dummy_prefix=True, remove_extra_whitespaces=False,
        normalization_rule_name="identity", minloglevel=2)
    own = sentencepiece.SentencePieceProcessor(model_proto=out.getvalue())
    ids = range(own.vocab_size())

    def kind(id):
        if own.is_unknown(id):
            return TokenType.UNKNOWN
        return TokenType.CONTROL if own.is_control(id) else TokenType.BYTE if own.is_byte(id) else TokenType.NORMAL

    def write(writer):
        writer.add_tokenizer_model("llama")
        writer.add_token_list([own.id_to_piece(id) for id in ids])
        writer.add_token_scores([own.get_score(id) for id in ids])
        writer.add_token_types([kind(id) for id in ids])
        writer.add_bos_token_id(1)
        writer.add_eos_token_id(2)
        writer.add_unk_token_id(0)
        writer.add_chat_template("{{ messages[0].content }}")

    return write, own.vocab_size(), lambda text: [1, *own.encode(text)]


def byte_pairs(text, pre):
    """A tokenizer of the kind `gpt2`."""
    own = Tokenizer(models.BPE())
    own.pre_tokenizer = pre_tokenizers.ByteLevel(add_prefix_space=False)
    special = ["<s>", "</s>", "<|end|>"]
    trainer = trainers.BpeTrainer(vocab_size=340, special_tokens=special, show_progress=False,
                                  initial_alphabet=sorted(pre_tokenizers.ByteLevel.alphabet()))
    own.train_from_iterator(text.splitlines(keepends=True), trainer)
    parts = json.loads(own.to_str())["model"]
    tokens = sorted(parts["vocab"], key=parts["vocab"].get) + ["<|tool|>"]

    def write(writer):
        writer.add_tokenizer_model("gpt2")
        writer.add_tokenizer_pre(pre)
        writer.add_token_list(tokens)
        writer.add_token_types([TokenType.CONTROL] * 3 + [TokenType.NORMAL] * (len(tokens) - 4) + [TokenType.USER_DEFINED])
        writer.add_token_merges([" ".join(pair) for pair in parts["merges"]])
        writer.add_bos_token_id(0)
        writer.add_eos_token_id(1)

    return write, len(tokens)


def tokens_of_llama_cpp(path):
    """The tokens that llama.cpp makes of the texts."""
    settings = xllamacpp.CommonParams()
    settings.model.path = str(path)
    settings.n_ctx = 64
    settings.warmup = False
    server = xllamacpp.Server(settings)

    def ids(text):
        body = json.dumps({"content": text, "add_special": True, "parse_special": True}).encode()
        request = urllib.request.Request(f"{server.listening_address}/tokenize", body, {"Content-Type": "application/json"})
        return json.load(urllib.request.urlopen(request))["tokens"]

    return [ids(text) for text in TEXTS]


def loss(model, rows):
    with torch.no_grad():
        entropy = torch.nn.CrossEntropyLoss(reduction="sum")
        rows = [row[:24] for row in rows]
        total = sum(entropy(model(torch.tensor([row])).logits[0, :-1], torch.tensor(row[1:])).item() for row in rows)
    return total / sum(len(row) - 1 for row in rows)


text, folder = Path(sys.argv[1]).read_text()[:200_000], Path(sys.argv[2])
golden = {"texts": TEXTS, "tokens": {}}
types(folder / "types.gguf")

write, words, encode = pieces(text)
llama = model(folder / "llama.gguf", "llama", write, words, [Type.Q4_0, Type.Q8_0, Type.Q5_1, Type.F16])
golden["tokens"]["llama"] = tokens_of_llama_cpp(folder / "llama.gguf")
# SentencePiece does not read special tokens in a text.
assert golden["tokens"]["llama"][:3] == [encode(text) for text in TEXTS[:3]]
golden["llama"] = loss(llama, golden["tokens"]["llama"][:1])

for pre in ["llama-bpe", "smollm", "gpt-2", "default", "qwen2"]:
    write, words = byte_pairs(text, pre)
    with tempfile.TemporaryDirectory() as other:
        path = (folder if pre == "qwen2" else Path(other)) / "qwen2.gguf"
        qwen = model(path, "qwen2", write, words, [Type.Q4_1, Type.Q5_0, Type.BF16])
        golden["tokens"][pre] = tokens_of_llama_cpp(path)
golden["qwen2"] = loss(qwen, golden["tokens"]["qwen2"][:1])
(folder / "golden.json").write_text(json.dumps(golden, ensure_ascii=False, indent=1) + "\n")
