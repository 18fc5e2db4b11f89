//! The tokenizer of a GGUF model in the form of `tokenizer.json` and `tokenizer_config.json`.
//!
//! A file names one of two kinds. `gpt2` merges pairs of bytes in the order of a list. Before that, expressions split
//! the text into words; `tokenizer.ggml.pre` says which. `llama` is SentencePiece: it merges the pair whose result has
//! the best score. This gives the same tokens as a list of merges that is sorted by the scores, which is how
//! transformers converts these tokenizers.

use std::collections::BTreeMap;

use serde_json::{Map, Value, json};

use super::file::Gguf;
use crate::tokenizer::{added_token, marked_spaces};

/// The words of GPT-2.
const GPT2: &str = r"'s|'t|'re|'ve|'m|'ll|'d| ?\p{L}+| ?\p{N}+| ?[^\s\p{L}\p{N}]+|\s+(?!\S)|\s+";

/// The words of Mistral's newer models.
const TEKKEN: &str = r"[^\r\n\p{L}\p{N}]?[\p{Lu}\p{Lt}\p{Lm}\p{Lo}\p{M}]*[\p{Ll}\p{Lm}\p{Lo}\p{M}]+|[^\r\n\p{L}\p{N}]?[\p{Lu}\p{Lt}\p{Lm}\p{Lo}\p{M}]+[\p{Ll}\p{Lm}\p{Lo}\p{M}]*|\p{N}| ?[^\s\p{L}\p{N}]+[\r\n/]*|\s*[\r\n]+|\s+(?!\S)|\s+";

/// The words of Llama 3 before and after the part for digits.
const LLAMA3: [&str; 2] = [
    r"(?i:'s|'t|'re|'ve|'m|'ll|'d)|[^\r\n\p{L}\p{N}]?\p{L}+|",
    r"| ?[^\s\p{L}\p{N}]+[\r\n]*|\s*[\r\n]+|\s+(?!\S)|\s+",
];

/// The types of tokens in `tokenizer.ggml.token_type` that this module tells apart.
const NORMAL: f64 = 1.0;
const UNKNOWN: f64 = 2.0;
const CONTROL: f64 = 3.0;
const USER_DEFINED: f64 = 4.0;

/// Longer tokens are never the result of a merge. SentencePiece makes tokens of up to 16 characters by default.
const MERGED_LEN_MAX: usize = 512;

/// The text of `tokenizer.json` for a GGUF model.
///
/// # Errors
/// A text that says what is missing or not supported, and what helps.
pub(crate) fn tokenizer_json(gguf: &Gguf) -> Result<String, String> {
    let tokens = gguf.texts("tokenizer.ggml.tokens");
    let tokens =
        tokens.ok_or("has no tokenizer (tokenizer.ggml.tokens); convert the model again")?;
    let types = gguf.numbers("tokenizer.ggml.token_type").unwrap_or_default();
    let type_of = |id: usize| types.get(id).copied().unwrap_or(NORMAL);
    let pieces = match gguf.text("tokenizer.ggml.model").unwrap_or_default() {
        "gpt2" => byte_level(gguf)?,
        "llama" => sentence_pieces(gguf, tokens, &type_of)?,
        other => {
            return Err(format!(
                "has a tokenizer of the kind {other:?}, but gpt2 and llama are read; take the model as a Hugging Face \
                 folder"
            ));
        }
    };
    let Pieces { normalizer, pre_tokenizer, decoder, mut model, begins } = pieces;
    let vocabulary: Map<String, Value> =
        tokens.iter().zip(0u32..).map(|(token, id)| (token.clone(), json!(id))).collect();
    model["type"] = json!("BPE");
    model["vocab"] = Value::Object(vocabulary);
    let added = tokens.iter().enumerate().filter_map(|(id, token)| {
        let special = match type_of(id) {
            UNKNOWN | CONTROL => true,
            USER_DEFINED => false,
            _ => return None,
        };
        (!token.is_empty()).then(|| added_token(id, token, special))
    });
    let added: Vec<Value> = added.collect();
    let marks = [("bos", begins), ("eos", false)].map(|(mark, default)| {
        let is_added = gguf.flag(&format!("tokenizer.ggml.add_{mark}_token")).unwrap_or(default);
        token(gguf, mark).filter(|_| is_added)
    });
    let tokenizer = json!({
        "version": "1.0",
        "truncation": null,
        "padding": null,
        "added_tokens": added,
        "normalizer": normalizer,
        "pre_tokenizer": pre_tokenizer,
        "post_processor": post_processor(marks),
        "decoder": decoder,
        "model": model,
    });
    Ok(tokenizer.to_string())
}

/// The text of `tokenizer_config.json` for a GGUF model: its special tokens and its chat template.
pub(crate) fn tokenizer_config_json(gguf: &Gguf) -> String {
    let mut config = json!({
        "tokenizer_class": "PreTrainedTokenizerFast",
        "clean_up_tokenization_spaces": false,
    });
    for (key, mark) in [("bos", "bos"), ("eos", "eos"), ("pad", "padding"), ("unk", "unknown")] {
        if let Some((_, token)) = token(gguf, mark) {
            config[format!("{key}_token")] = json!(token);
        }
    }
    if let Some(template) = gguf.text("tokenizer.chat_template") {
        config["chat_template"] = match gguf.text("tokenizer.chat_template.tool_use") {
            Some(tool_use) => json!([
                { "name": "default", "template": template },
                { "name": "tool_use", "template": tool_use },
            ]),
            None => json!(template),
        };
    }
    format!("{config:#}\n")
}

/// The token that `tokenizer.ggml.MARK_token_id` names.
fn token<'a>(gguf: &'a Gguf, mark: &str) -> Option<(usize, &'a str)> {
    let id = gguf.number(&format!("tokenizer.ggml.{mark}_token_id"))? as usize;
    Some((id, gguf.texts("tokenizer.ggml.tokens")?.get(id)?))
}

/// The parts of `tokenizer.json` in which the kinds differ.
struct Pieces {
    normalizer: Value,
    pre_tokenizer: Value,
    decoder: Value,
    model: Value,
    /// Whether texts begin with a mark if the file does not say it.
    begins: bool,
}

/// The kind `gpt2`.
fn byte_level(gguf: &Gguf) -> Result<Pieces, String> {
    let name = gguf.text("tokenizer.ggml.pre").unwrap_or("default");
    let split = |expression: &str| json!({ "type": "Split", "pattern": { "Regex": expression }, "behavior": "Isolated", "invert": false });
    let [before, after] = LLAMA3;
    // What llama.cpp names differently but splits alike has the same arm.
    let (words, is_llama3) = match name {
        "gpt-2" | "phi-2" | "mellum" | "modern-bert" => (vec![split(GPT2)], false),
        "smollm" | "starcoder" | "refact" | "command-r" | "codeshell" | "exaone" => {
            (vec![split(r"\p{N}"), split(GPT2)], false)
        }
        "llama-bpe" | "llama3" | "llama-v3" | "falcon3" => {
            (vec![split(&format!(r"{before}\p{{N}}{{1,3}}{after}"))], true)
        }
        "qwen2" | "deepseek-r1-qwen" => (vec![split(&format!(r"{before}\p{{N}}{after}"))], false),
        "tekken" => (vec![split(TEKKEN)], true),
        "default" => {
            let splits = [r"[\p{P}\$\+<=>\^~\|]+", GPT2, r"\p{N}+", "[0-9][0-9][0-9]"];
            (splits.map(split).to_vec(), false)
        }
        _ => {
            return Err(format!(
                "splits words as {name:?}, which is not supported (llama-bpe, qwen2, tekken, smollm, gpt-2, default); take the \
                 model as a Hugging Face folder"
            ));
        }
    };
    let merges = gguf.texts("tokenizer.ggml.merges");
    let merges = merges.ok_or("has no tokenizer.ggml.merges; convert the model again")?;
    let bytes = json!({ "type": "ByteLevel", "add_prefix_space": false, "trim_offsets": true, "use_regex": false });
    let steps: Vec<Value> = words.into_iter().chain([bytes.clone()]).collect();
    Ok(Pieces {
        // llama.cpp does not normalize. Qwen's own tokenizer does.
        normalizer: if name == "qwen2" { json!({ "type": "NFC" }) } else { Value::Null },
        pre_tokenizer: json!({ "type": "Sequence", "pretokenizers": steps }),
        decoder: bytes,
        model: json!({ "merges": merges, "ignore_merges": is_llama3 }),
        begins: is_llama3,
    })
}

/// The kind `llama`.
fn sentence_pieces(
    gguf: &Gguf,
    tokens: &[String],
    type_of: &impl Fn(usize) -> f64,
) -> Result<Pieces, String> {
    let scores = gguf.numbers("tokenizer.ggml.scores").filter(|s| s.len() == tokens.len());
    let scores = scores.ok_or("has no score for every token; convert the model again")?;
    let normal = || (0..tokens.len()).filter(|id| type_of(*id) == NORMAL);
    let ids: BTreeMap<&str, usize> = normal().map(|id| (&*tokens[id], id)).collect();
    let mut merges = Vec::new();
    for id in normal().filter(|id| tokens[*id].len() <= MERGED_LEN_MAX) {
        let cuts = tokens[id].char_indices().skip(1);
        let mut own: Vec<(usize, usize)> = cuts
            .filter_map(|(cut, _)| {
                let (left, right) = tokens[id].split_at(cut);
                Some((*ids.get(left)?, *ids.get(right)?))
            })
            .collect();
        own.sort_unstable();
        merges.extend(own.into_iter().map(|pair| (scores[id], pair)));
    }
    // The order of transformers: of two merges with the same score, that with the longer left part comes first.
    let len = |id: usize| tokens[id].chars().count();
    merges.sort_by(|(a, (a_left, a_right)), (b, (b_left, b_right))| {
        let lengths = (len(*b_left), len(*b_right)).cmp(&(len(*a_left), len(*a_right)));
        b.total_cmp(a).then(lengths)
    });
    let merges = merges.iter().map(|(_, (left, right))| [&tokens[*left], &tokens[*right]]);
    let merges: Vec<[&String; 2]> = merges.collect();
    let is_prefixed = gguf.flag("tokenizer.ggml.add_space_prefix").unwrap_or(true);
    let [normalizer, decoder] = marked_spaces(is_prefixed);
    let unknown = token(gguf, "unknown").map(|(_, token)| token).or(tokens.first().map(|t| &**t));
    Ok(Pieces {
        normalizer,
        pre_tokenizer: Value::Null,
        decoder,
        model: json!({
            "merges": merges, "byte_fallback": true, "fuse_unk": true, "unk_token": unknown
        }),
        begins: true,
    })
}

/// Puts marks before and after every text.
fn post_processor([begin, end]: [Option<(usize, &str)>; 2]) -> Value {
    if begin.or(end).is_none() {
        return Value::Null;
    }
    let mark = |(_, token): (usize, &str)| json!({ "SpecialToken": { "id": token, "type_id": 0 } });
    let text = |id: &str, number: u32| json!({ "Sequence": { "id": id, "type_id": number } });
    let around = |texts: Vec<Value>| -> Vec<Value> {
        begin.map(mark).into_iter().chain(texts).chain(end.map(mark)).collect()
    };
    let marks = begin.into_iter().chain(end).map(|(id, token)| {
        (token.to_owned(), json!({ "id": token, "ids": [id], "tokens": [token] }))
    });
    let marks: Map<String, Value> = marks.collect();
    json!({
        "type": "TemplateProcessing",
        "single": around(vec![text("A", 0)]),
        "pair": around(vec![text("A", 0), text("B", 1)]),
        "special_tokens": marks,
    })
}
