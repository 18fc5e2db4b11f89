//! Tokenizers: the `tokenizer.json` of a folder, or the scored vocabulary of llama2.c.

use std::collections::BTreeMap;

use serde_json::{Value, json};

use tokenizers::tokenizer::Tokenizer as Hub;
use tokenizers::{PostProcessor, TruncationDirection, TruncationParams, TruncationStrategy};

/// Turns texts into tokens.
#[derive(Clone)]
pub enum Tokenizer {
    /// The tokenizer of a `tokenizer.json`, and the number of rows of the model's embedding. The file may have more
    /// tokens than that, such as an added mark for padding. Only texts without such tokens can be read.
    Hub(Box<Hub>, usize),
    /// The tokenizer of llama2.c. It merges the neighboring pair with the best score until no pair is left.
    Scored(Scored),
}

/// The vocabulary of llama2.c.
#[derive(Clone)]
pub struct Scored {
    tokens: Vec<Vec<u8>>,
    scores: Vec<f32>,
    index: BTreeMap<Vec<u8>, u32>,
}

/// llama2.c's token for the beginning of a text.
const BEGIN: u32 = 1;

/// The first of llama2.c's tokens for single bytes.
const BYTES: u32 = 3;

impl Tokenizer {
    /// Reads `tokenizer.json`. `vocabulary` is the number of rows of the model's embedding.
    ///
    /// # Errors
    /// A text that says what is wrong with the file.
    pub fn from_json(bytes: &[u8], vocabulary: usize) -> Result<Tokenizer, String> {
        let mut hub = Hub::from_bytes(bytes).map_err(|error| error.to_string())?;
        hub.with_padding(None);
        Ok(Tokenizer::Hub(Box::new(hub), vocabulary))
    }

    /// Reads llama2.c's `tokenizer.bin`, which must hold `vocabulary` tokens.
    ///
    /// # Errors
    /// If the file is too short or holds another number of tokens.
    pub fn from_scored(bytes: &[u8], vocabulary: usize) -> Result<Tokenizer, String> {
        let mut rest = bytes.get(4..).ok_or("is shorter than its header")?;
        let (mut tokens, mut scores) = (Vec::new(), Vec::new());
        while !rest.is_empty() {
            let offset = bytes.len() - rest.len();
            let cut = || format!("is cut off at byte {offset}, in token {}", tokens.len());
            let (score, after) = rest.split_first_chunk::<4>().ok_or_else(cut)?;
            let (len, after) = after.split_first_chunk::<4>().ok_or_else(cut)?;
            let (token, after) =
                after.split_at_checked(u32::from_le_bytes(*len) as usize).ok_or_else(cut)?;
            tokens.push(token.to_vec());
            scores.push(f32::from_le_bytes(*score));
            rest = after;
        }
        if tokens.len() != vocabulary || tokens.len() < BYTES as usize + 256 {
            return Err(format!(
                "holds {} tokens, the model has {vocabulary}: take the tokenizer of this model",
                tokens.len()
            ));
        }
        // If tokens are equal, the first one counts. Bytes come before pieces of text.
        let mut index = BTreeMap::new();
        for (token, id) in tokens.iter().zip(0..) {
            index.entry(token.clone()).or_insert(id);
        }
        Ok(Tokenizer::Scored(Scored { tokens, scores, index }))
    }

    /// The tokens of each text, and whether the text was cut. A text gets at most `tokens` tokens, including the
    /// model's marks of beginning and end.
    ///
    /// # Errors
    /// If the tokenizer fails, if `tokens` leaves no room for a text, or if the model has no embedding for a token.
    pub fn encode(&self, texts: &[String], tokens: usize) -> Result<Vec<(Vec<u32>, bool)>, String> {
        match self {
            Tokenizer::Hub(hub, vocabulary) => {
                let mut hub = hub.clone();
                let marks = hub.get_post_processor().map_or(0, |marks| marks.added_tokens(false));
                if tokens <= marks {
                    return Err(format!(
                        "the tokenizer adds {marks} marks to every text, which leaves no room for it \
                         in {tokens} tokens (--tokens)"
                    ));
                }
                let texts: Vec<&str> = texts.iter().map(String::as_str).collect();
                // The tokenizer stops early where it truncates, and does not say so. With room for one more token, the
                // result is too long if the text is.
                let longer = truncated(&mut hub, &texts, tokens.saturating_add(1))?;
                let is_cut: Vec<bool> = longer.iter().map(|ids| ids.len() > tokens).collect();
                let cut = texts.iter().zip(&is_cut).filter(|(_, cut)| **cut).map(|(text, _)| *text);
                let mut cut = truncated(&mut hub, &cut.collect::<Vec<_>>(), tokens)?.into_iter();
                let one = |(whole, is_cut): (tokenizers::Encoding, bool)| {
                    let shorter = if is_cut { cut.next() } else { None };
                    let encoding = shorter.unwrap_or(whole);
                    Ok((embedded(&hub, &encoding, *vocabulary)?, is_cut))
                };
                longer.into_iter().zip(is_cut).map(one).collect()
            }
            Tokenizer::Scored(scored) => Ok(texts
                .iter()
                .map(|text| {
                    let mut ids = scored.encode(text);
                    let cut = ids.len() > tokens;
                    ids.truncate(tokens);
                    (ids, cut)
                })
                .collect()),
        }
    }

    /// All tokens of each text, with the model's marks. Each has the byte at which it ends in the text, and a mark has 0.
    ///
    /// # Errors
    /// As for [`Tokenizer::continuations`].
    pub(crate) fn with_ends(&self, texts: &[&str]) -> Result<Vec<Vec<(u32, usize)>>, String> {
        match self {
            Tokenizer::Hub(hub, vocabulary) => {
                let mut hub = hub.clone();
                hub.with_truncation(None).map_err(|error| error.to_string())?;
                let encoded =
                    hub.encode_batch(texts.to_vec(), true).map_err(|error| error.to_string())?;
                let with_ends = |encoding: &tokenizers::Encoding| {
                    let ends = encoding.get_offsets().iter().map(|(_, end)| *end);
                    Ok(embedded(&hub, encoding, *vocabulary)?.into_iter().zip(ends).collect())
                };
                encoded.iter().map(with_ends).collect()
            }
            Tokenizer::Scored(scored) => {
                Ok(texts.iter().map(|text| scored.with_ends(text)).collect())
            }
        }
    }

    /// The token that stands for all that the tokenizer does not know, if it has one.
    pub(crate) fn unknown(&self) -> Option<u32> {
        let Tokenizer::Hub(hub, _) = self else { return None };
        ["[UNK]", "<unk>"].into_iter().find_map(|name| hub.token_to_id(name))
    }

    /// Its tokens of text from the last one on, and so about the rarest first.
    pub(crate) fn rare_tokens(&self) -> Vec<u32> {
        match self {
            Tokenizer::Hub(hub, vocabulary) => {
                let marks = hub.get_added_tokens_decoder();
                let known = hub.get_vocab_size(false).min(*vocabulary) as u32;
                (0..known).rev().filter(|id| !marks.contains_key(id)).collect()
            }
            Tokenizer::Scored(scored) => (BYTES..scored.tokens.len() as u32).rev().collect(),
        }
    }

    /// The tokens of texts that continue other texts.
    ///
    /// # Errors
    /// If the tokenizer fails, or if the model has no embedding for a token.
    pub fn continuations(&self, texts: &[&str]) -> Result<Vec<Vec<u32>>, String> {
        match self {
            Tokenizer::Hub(hub, vocabulary) => {
                let mut hub = hub.clone();
                hub.with_truncation(None).map_err(|error| error.to_string())?;
                // SentencePiece puts a space before every text.
                let first = hub.encode_fast("a", false).map_err(|error| error.to_string())?;
                let first = first.get_ids().first().and_then(|id| hub.id_to_token(*id));
                let is_spaced = first.is_some_and(|token| token.starts_with('▁'));
                let plain = |text: &&str| match is_spaced {
                    true => text.strip_prefix(' ').unwrap_or(text).to_owned(),
                    false => (*text).to_owned(),
                };
                let encoded = hub
                    .encode_batch_fast(texts.iter().map(plain).collect::<Vec<_>>(), false)
                    .map_err(|error| error.to_string())?;
                encoded.iter().map(|encoding| embedded(&hub, encoding, *vocabulary)).collect()
            }
            Tokenizer::Scored(scored) => Ok(texts.iter().map(|text| scored.merge(text)).collect()),
        }
    }

    /// The tokens of texts that are in pieces, by text and piece. The text is read as a whole. A token on a border belongs
    /// to the piece in which it ends.
    ///
    /// # Errors
    /// As for [`Tokenizer::continuations`].
    pub fn by_piece(&self, texts: &[Vec<&str>]) -> Result<Vec<Vec<Vec<u32>>>, String> {
        let Tokenizer::Hub(hub, vocabulary) = self else {
            return texts.iter().map(|pieces| self.continuations(pieces)).collect();
        };
        let mut hub = hub.clone();
        hub.with_truncation(None).map_err(|error| error.to_string())?;
        let whole: Vec<String> = texts.iter().map(|pieces| pieces.concat()).collect();
        let encoded = hub.encode_batch(whole, false).map_err(|error| error.to_string())?;
        let sorted = |(pieces, encoding): (&Vec<&str>, &tokenizers::Encoding)| {
            let mut sorted = vec![Vec::new(); pieces.len()];
            let (mut index, mut end) = (0, pieces.first().map_or(0, |piece| piece.len()));
            let ids = embedded(&hub, encoding, *vocabulary)?;
            for (id, (_, last)) in ids.into_iter().zip(encoding.get_offsets()) {
                while *last > end && index + 1 < pieces.len() {
                    index += 1;
                    end += pieces[index].len();
                }
                sorted[index].push(id);
            }
            Ok(sorted)
        };
        texts.iter().zip(&encoded).map(sorted).collect()
    }

    /// The tokens of a text that continues another text.
    ///
    /// # Errors
    /// As for [`Tokenizer::continuations`].
    pub fn continuation(&self, text: &str) -> Result<Vec<u32>, String> {
        Ok(self.continuations(&[text])?.swap_remove(0))
    }

    /// The text as it must be to stand at the beginning. llama2.c puts a space there.
    pub fn opening(&self, text: &str) -> String {
        match self {
            Tokenizer::Hub(..) => text.to_owned(),
            Tokenizer::Scored(_) => format!(" {text}"),
        }
    }

    /// The marks with which every text begins.
    ///
    /// # Errors
    /// As for [`Tokenizer::continuations`].
    pub fn beginning(&self) -> Result<Vec<u32>, String> {
        let Tokenizer::Hub(hub, vocabulary) = self else { return Ok(vec![BEGIN]) };
        let mut hub = hub.clone();
        let word = "a";
        let marked = truncated(&mut hub, &[word], usize::MAX >> 1)?.swap_remove(0);
        let mut marked = embedded(&hub, &marked, *vocabulary)?;
        let plain = self.continuation(word)?;
        marked.truncate(marked.iter().position(|id| plain.first() == Some(id)).unwrap_or(0));
        Ok(marked)
    }

    /// The tokens of a running text. It is in pieces that end at line ends.
    ///
    /// # Errors
    /// As for [`Tokenizer::continuations`].
    pub fn running(&self, pieces: &[String]) -> Result<Vec<u32>, String> {
        // Tokens that cross a line end are rare, and found only within a group. llama2.c's tokenizer needs time by the
        // square of the length.
        let together = match self {
            Tokenizer::Hub(..) => 1 << 12,
            Tokenizer::Scored(_) => 1,
        };
        let mut groups: Vec<String> = pieces.chunks(together).map(<[String]>::concat).collect();
        groups.iter_mut().take(1).for_each(|first| *first = self.opening(first));
        let groups: Vec<&str> = groups.iter().map(String::as_str).collect();
        Ok(self.continuations(&groups)?.concat())
    }

    /// The text of these tokens, without the model's marks.
    ///
    /// # Errors
    /// If the tokenizer fails.
    pub fn decode(&self, ids: &[u32]) -> Result<String, String> {
        match self {
            Tokenizer::Hub(hub, _) => hub.decode(ids, true).map_err(|error| error.to_string()),
            Tokenizer::Scored(scored) => Ok(scored.decode(ids)),
        }
    }

    /// The first token of a word that follows other text.
    ///
    /// # Errors
    /// If the word has no token.
    pub fn first_of(&self, word: &str) -> Result<u32, String> {
        let ids = self.continuation(&format!(" {word}"))?;
        ids.first().copied().ok_or_else(|| format!("the word {word:?} has no token"))
    }
}

/// Encodes texts with the tokenizer's marks. Each gets at most `tokens` tokens.
fn truncated(
    hub: &mut Hub,
    texts: &[&str],
    tokens: usize,
) -> Result<Vec<tokenizers::Encoding>, String> {
    let truncation = TruncationParams {
        max_length: tokens,
        strategy: TruncationStrategy::OnlyFirst,
        stride: 0,
        direction: TruncationDirection::Right,
    };
    hub.with_truncation(Some(truncation)).map_err(|error| error.to_string())?;
    let mut encodings = Vec::with_capacity(texts.len());
    for texts in rumormill_base::progress::through("the texts", texts.chunks(4096)) {
        encodings.extend(
            hub.encode_batch_fast(texts.to_vec(), true).map_err(|error| error.to_string())?,
        );
    }
    Ok(encodings)
}

/// The tokens of a text, if the model's embedding has a row for each.
fn embedded(
    hub: &Hub,
    encoding: &tokenizers::Encoding,
    vocabulary: usize,
) -> Result<Vec<u32>, String> {
    let ids = encoding.get_ids();
    match ids.iter().find(|id| **id as usize >= vocabulary) {
        None => Ok(ids.to_vec()),
        Some(&id) => Err(format!(
            "a text or a label's word has token {} ({:?}), but the model has embeddings for {vocabulary} tokens only; \
             change the text, or take the tokenizer of this model",
            id,
            hub.id_to_token(id).unwrap_or_default()
        )),
    }
}

/// An entry of `added_tokens` in a `tokenizer.json`.
pub(super) fn added_token(id: usize, content: &str, special: bool) -> Value {
    json!({
        "id": id, "content": content, "single_word": false, "lstrip": false, "rstrip": false,
        "normalized": false, "special": special
    })
}

/// The normalizer and the decoder of a `tokenizer.json` for SentencePiece, which writes spaces as `▁`. With
/// `is_prefixed`, every text gets a space in front.
pub(super) fn marked_spaces(is_prefixed: bool) -> [Value; 2] {
    let replace =
        |old, new| json!({ "type": "Replace", "pattern": { "String": old }, "content": new });
    let (fallback, fuse) = (json!({ "type": "ByteFallback" }), json!({ "type": "Fuse" }));
    let mut normalizers = vec![replace(" ", "▁")];
    let mut decoders = vec![replace("▁", " "), fallback, fuse];
    if is_prefixed {
        normalizers.insert(0, json!({ "type": "Prepend", "prepend": "▁" }));
        decoders.push(json!({ "type": "Strip", "content": " ", "start": 1, "stop": 0 }));
    }
    [
        json!({ "type": "Sequence", "normalizers": normalizers }),
        json!({ "type": "Sequence", "decoders": decoders }),
    ]
}

impl Scored {
    fn with_ends(&self, text: &str) -> Vec<(u32, usize)> {
        // The space before the text is no part of it.
        let mut len = 0;
        let with_end = |id: u32| {
            len += match id {
                ..BYTES => 0,
                _ if id < BYTES + 256 => 1,
                _ => self.tokens[id as usize].len(),
            };
            (id, len.saturating_sub(1))
        };
        self.encode(text).into_iter().map(with_end).collect()
    }

    /// The same tokenizer as a `tokenizer.json`: merges of pairs, those with the best score first. Spaces are written as
    /// `▁` there.
    pub fn to_json(&self) -> Value {
        let name = |(id, token): (usize, &Vec<u8>)| match id.checked_sub(BYTES as usize) {
            None => ["<unk>", "<s>", "</s>"][id].to_owned(),
            Some(byte) if byte < 256 => format!("<0x{byte:02X}>"),
            Some(_) => String::from_utf8_lossy(token).replace(' ', "▁"),
        };
        let names: Vec<String> = self.tokens.iter().enumerate().map(name).collect();
        let mut vocabulary: BTreeMap<&str, usize> = BTreeMap::new();
        for (id, name) in names.iter().enumerate() {
            vocabulary.entry(name).or_insert(id);
        }
        let mut merges: Vec<(f32, usize, usize, [&str; 2])> = Vec::new();
        for (id, token) in names.iter().enumerate().skip(BYTES as usize + 256) {
            let pairs = token.char_indices().skip(1).map(|(cut, _)| token.split_at(cut));
            merges.extend(pairs.filter_map(|(left, right)| {
                let first = *vocabulary.get(left)?;
                vocabulary.get(right).map(|_| (self.scores[id], id, first, [left, right]))
            }));
        }
        merges.sort_by(|a, b| b.0.total_cmp(&a.0).then((a.1, a.2).cmp(&(b.1, b.2))));
        let merges: Vec<[&str; 2]> = merges.into_iter().map(|(.., pair)| pair).collect();
        let special = |id: usize| added_token(id, &names[id], true);
        let special: Vec<Value> = (0..BYTES as usize).map(special).collect();
        let [normalizer, decoder] = marked_spaces(true);
        let begin = json!({ "SpecialToken": { "id": "<s>", "type_id": 0 } });
        let text = |id: &str| json!({ "Sequence": { "id": id, "type_id": 0 } });
        json!({
            "version": "1.0", "truncation": null, "padding": null, "added_tokens": special,
            "normalizer": normalizer,
            "pre_tokenizer": null,
            "post_processor": {
                "type": "TemplateProcessing", "single": [begin, text("A")], "pair": [begin, text("A"), text("B")],
                "special_tokens": { "<s>": { "id": "<s>", "ids": [BEGIN], "tokens": ["<s>"] } }
            },
            "decoder": decoder,
            "model": {
                "type": "BPE", "dropout": null, "unk_token": "<unk>", "continuing_subword_prefix": null,
                "end_of_word_suffix": null, "fuse_unk": true, "byte_fallback": true, "ignore_merges": false,
                "vocab": vocabulary, "merges": merges
            }
        })
    }

    fn decode(&self, ids: &[u32]) -> String {
        let mut bytes = Vec::new();
        let mut previous = None;
        for &id in ids {
            match (
                id.checked_sub(BYTES).and_then(|byte| u8::try_from(byte).ok()),
                self.tokens.get(id as usize),
            ) {
                (Some(byte), _) => bytes.push(byte),
                (None, Some(token)) if id >= BYTES => {
                    // The first word of a text has no space before it.
                    let skip = previous == Some(BEGIN) && token.starts_with(b" ");
                    bytes.extend_from_slice(&token[usize::from(skip)..]);
                }
                _ => (),
            }
            previous = Some(id);
        }
        String::from_utf8_lossy(&bytes).into_owned()
    }

    /// The tokens of a text, with the mark of its beginning. The tokenizer puts a space in front of the text.
    fn encode(&self, text: &str) -> Vec<u32> {
        let mut ids = vec![BEGIN];
        if !text.is_empty() {
            ids.extend(self.merge(&format!(" {text}")));
        }
        ids
    }

    fn merge(&self, text: &str) -> Vec<u32> {
        let mut ids = Vec::new();
        let mut buffer = [0; 4];
        for character in text.chars() {
            let bytes = character.encode_utf8(&mut buffer).as_bytes();
            match self.index.get(bytes) {
                Some(&id) => ids.push(id),
                None => ids.extend(bytes.iter().map(|&byte| u32::from(byte) + BYTES)),
            }
        }
        // The score and the token that result from merging the tokens at `index` and `index + 1`, if they can be merged.
        let merged = |ids: &[u32], index: usize| -> Option<(f32, u32)> {
            let (&left, &right) = (ids.get(index)?, ids.get(index + 1)?);
            let pair = [left, right].map(|id| &self.tokens[id as usize][..]).concat();
            let id = *self.index.get(&pair)?;
            Some((self.scores[id as usize], id))
        };
        let mut pairs: Vec<Option<(f32, u32)>> =
            (0..ids.len()).map(|index| merged(&ids, index)).collect();
        loop {
            let mut best: Option<(f32, usize, u32)> = None;
            for (index, pair) in pairs.iter().enumerate() {
                if let Some((score, id)) = *pair
                    && best.is_none_or(|(highest, ..)| score > highest)
                {
                    best = Some((score, index, id));
                }
            }
            let Some((_, index, id)) = best else { return ids };
            ids[index] = id;
            ids.remove(index + 1);
            pairs.remove(index + 1);
            pairs[index] = merged(&ids, index);
            if index > 0 {
                pairs[index - 1] = merged(&ids, index - 1);
            }
        }
    }
}
