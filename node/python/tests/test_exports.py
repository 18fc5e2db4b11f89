"""An export gives the same classes in transformers and PEFT as in `rumormill predict`."""

import csv
import io
import json
import random
from pathlib import Path

import pytest
import torch
import transformers
from commands import end, start
from safetensors.torch import load_file, save_file
from tokenizers import Tokenizer, models, pre_tokenizers, processors, trainers

WORDS = {"very good": ["fine", "great", "lovely"], "very bad": ["awful", "dull", "poor"]}
SIZES = {"hidden_size": 32, "intermediate_size": 32, "num_hidden_layers": 2, "num_attention_heads": 2}
DECODER = SIZES | {"num_key_value_heads": 2, "head_dim": 16}
FAMILIES = {
    "llama": DECODER | {"sliding_window": 2},
    "mistral": DECODER,
    "qwen2": DECODER,
    "qwen3": DECODER | {"tie_word_embeddings": True},
    "opt": SIZES | {"ffn_dim": 32, "word_embed_proj_dim": 32, "init_std": 0.3},
    "bert": SIZES | {"problem_type": "multi_label_classification"},
    "roberta": SIZES,
    "xlm-roberta": SIZES,
    "distilbert": {"dim": 32, "hidden_dim": 32, "n_layers": 2, "n_heads": 2},
    "modernbert": SIZES | {"cls_token_id": 1, "sep_token_id": 2},
}

# The tokenizer joins the end of a text with the start of this one.
TEMPLATE = 'Review: "{}"\nIt was'


def rows():
    draw = random.Random(1)
    labels = [draw.choice(list(WORDS)) for _ in range(120)]
    return [(" ".join(draw.choices([*WORDS[label], "the", "film"], k=5)) + ".", label) for label in labels]


def write_model(family):
    """Writes rows, and a random model whose tokenizer adds an end token. Returns whether it is a decoder."""
    with Path("rows.csv").open("w") as file:
        csv.writer(file).writerows([("text", "label"), *rows()])
    tokenizer = Tokenizer(models.BPE())
    tokenizer.pre_tokenizer = pre_tokenizers.ByteLevel(add_prefix_space=False)
    marks = {"pad_token": "<pad>", "bos_token": "<s>", "eos_token": "</s>"}
    trainer = trainers.BpeTrainer(special_tokens=list(marks.values()), show_progress=False)
    tokenizer.train_from_iterator([TEMPLATE.format(text) + " very 1" for text, _ in rows()], trainer)
    tokenizer.post_processor = processors.TemplateProcessing("<s> $A </s>", special_tokens=[("<s>", 1), ("</s>", 2)])
    transformers.PreTrainedTokenizerFast(tokenizer_object=tokenizer, **marks).save_pretrained("base")
    ids = {"pad_token_id": 0, "bos_token_id": 1, "eos_token_id": 2, "vocab_size": tokenizer.get_vocab_size()}
    config = transformers.AutoConfig.for_model(family, initializer_range=0.3, **ids, **FAMILIES[family])
    is_decoder = "bert" not in family
    torch.manual_seed(1)
    kind = transformers.AutoModelForCausalLM if is_decoder else transformers.AutoModel
    kind.from_config(config).save_pretrained("base")
    return is_decoder


def train(flags):
    line = f"local --nodes 1 --no-page --weights base --data rows.csv --export tuned {flags}"
    end(start(line, extra=[f"--template={TEMPLATE}"]))


def predicted():
    lines = list(csv.DictReader(io.StringIO(end(start("predict --model tuned --data rows.csv"))[0])))
    return [line["prediction"] for line in lines], torch.tensor([float(line["probability"]) for line in lines])


def logits_of(model):
    tokenizer = transformers.AutoTokenizer.from_pretrained("tuned")
    with torch.no_grad():
        each = [model(**tokenizer(TEMPLATE.format(text), return_tensors="pt")).logits[0] for text, _ in rows()]
    return torch.stack([logits[-1] if logits.dim() == 2 else logits for logits in each])


def assert_same(logits, labels):
    classes, probabilities = predicted()
    best = logits.softmax(1).max(1)
    assert len(set(classes)) == 2
    assert [labels[number] for number in best.indices] == classes
    assert torch.allclose(best.values, probabilities, atol=1e-3)


@pytest.mark.parametrize("family", FAMILIES)
def test_transformers_gives_the_classes_of_a_new_head(family):
    is_decoder = write_model(family)
    train("--method spsa --rounds 24")
    trained = json.loads(Path("tuned/rumormill.json").read_text())
    if is_decoder:
        logits = logits_of(transformers.AutoModelForCausalLM.from_pretrained("tuned"))[:, trained["answer_tokens"]]
    else:
        model = transformers.AutoModelForSequenceClassification.from_pretrained("tuned", trust_remote_code=True)
        assert model.config.problem_type is None
        logits = logits_of(model)
    assert_same(logits, trained["labels"])


def answers():
    tokenizer = transformers.AutoTokenizer.from_pretrained("tuned")
    return [tokenizer.encode(word, add_special_tokens=False)[0] for word in (" awful", " fine")]


def train_with_words(flags):
    path = Path("rows.csv")
    path.write_text(path.read_text().replace("very good", "fine").replace("very bad", "awful"))
    train(flags)


def test_a_stored_copy_of_a_tied_matrix_does_not_undo_the_training():
    write_model("qwen3")
    tensors = load_file("base/model.safetensors")
    copy = {"lm_head.weight": tensors["model.embed_tokens.weight"].clone()}
    save_file(tensors | copy, "base/model.safetensors", {"format": "pt"})
    train_with_words("--lora 0 --method sparse --rounds 60 --step 0.01")
    model = transformers.AutoModelForCausalLM.from_pretrained("tuned")
    assert_same(logits_of(model)[:, answers()], ["awful", "fine"])


def test_peft_adapts_only_the_trained_layers_and_other_adapters_are_refused():
    from peft import PeftModel

    write_model("llama")
    train_with_words("--lora 2 --train .*layers.1.*lora.* --method sparse --rounds 60 --step 0.02")
    base = transformers.AutoModelForCausalLM.from_pretrained("base")
    model = PeftModel.from_pretrained(base, "tuned/adapter", low_cpu_mem_usage=True)
    assert_same(logits_of(model)[:, answers()], ["awful", "fine"])
    path = Path("tuned/adapter/adapter_config.json")
    config = json.loads(path.read_text())
    for key, value in [("init_lora_weights", "pissa"), ("alora_invocation_tokens", [5]), ("peft_type", "IA3")]:
        path.write_text(json.dumps(config | {key: value}))
        assert key in end(start("chat base --adapter tuned/adapter fine"), 1)[1]
