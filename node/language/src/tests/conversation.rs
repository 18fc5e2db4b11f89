//! Conversations: which tokens are the answers, and that only these count.

use rumormill_data::conversation::{Example, Message};

use super::*;
use crate::conversation::{Conversations, plain_template};
use crate::objective::inspect::weights_of;

/// As ChatML: every message between marks. The first one is the system's.
const CHATML: &str = "{% for m in messages %}{% if loop.first and m.role != 'system' %}<|im_start|>system\nBe \
    brief.<|im_end|>\n{% endif %}<|im_start|>{{ m.role }}\n{{ m.content }}<|im_end|>\n{% endfor %}\
    {% if add_generation_prompt %}<|im_start|>assistant\n{% endif %}";

/// As Llama 3: headers, and texts without blanks around them.
const HEADERS: &str = "{{ bos_token }}{% for m in messages %}<|h|>{{ m.role }}<|/h|>\n\n{{ m.content | trim }}<|eot|>\
    {% endfor %}{% if add_generation_prompt %}<|h|>assistant<|/h|>\n\n{% endif %}";

/// As Qwen 3: only the last answer has room for thoughts.
const THOUGHTS: &str = "{% for m in messages %}<|im_start|>{{ m.role }}\n{% if loop.last and m.role == 'assistant' %}\
    <think>\n\n</think>\n\n{% endif %}{{ m.content }}<|im_end|>\n{% endfor %}\
    {% if add_generation_prompt %}<|im_start|>assistant\n{% endif %}";

fn talk() -> Example {
    let messages = [
        ("user", "Is 4 even?"),
        ("assistant", "It is."),
        ("user", "And 5? It is."),
        ("assistant", " No. "),
    ];
    let messages = messages.map(|(role, content)| Message::new(role, content)).into();
    Example { messages, ..Example::default() }
}

fn reading(template: &str) -> Conversations {
    let template = ChatTemplate::new(template, "<s>", "</s>").unwrap();
    let tokenizer =
        Tokenizer::from_json(tokenizer(false).to_string().as_bytes(), VOCABULARY).unwrap();
    Conversations { template: Some(template), tokenizer, end: None, tokens: 99 }
}

/// The answers of a row. With its other parts, they must be the whole rendering.
fn answers(template: &str, example: &Example) -> Vec<String> {
    let way = reading(template);
    let whole = way.template.as_ref().unwrap().render(&example.messages, false).unwrap();
    let pieces = way.pieces(example).unwrap();
    let joined: String = pieces.iter().map(|piece| &*piece.text).collect();
    assert_eq!(joined, whole.trim_end());
    pieces.into_iter().filter(|piece| piece.is_answer).map(|piece| piece.text).collect()
}

fn row(messages: &str) -> Example {
    let object = serde_json::from_str(&format!(r#"{{"messages": [{messages}]}}"#)).unwrap();
    Example::from_json(object, true).unwrap()
}

#[test]
fn answers_are_found_in_every_kind_of_template() {
    for (template, expected) in [
        (CHATML, ["It is.<|im_end|>", " No. <|im_end|>"]),
        (HEADERS, ["It is.<|eot|>", "No.<|eot|>"]),
        (THOUGHTS, ["It is.<|im_end|>", "<think>\n\n</think>\n\n No. <|im_end|>"]),
    ] {
        assert_eq!(answers(template, &talk()), expected);
    }
    // As Qwen 3 for thinking: the invitation opens the block that only the last answer has.
    let opens = THOUGHTS.replace("assistant\n{% endif %}", "assistant\n<think>\n{% endif %}");
    assert_eq!(answers(&opens, &talk()), ["It is.<|im_end|>", "\n</think>\n\n No. <|im_end|>"]);
}

#[test]
fn a_call_of_a_tool_counts_although_it_has_no_text() {
    let call =
        "{{ m.content }}{% for call in m.tool_calls %}<call>{{ call.name }}</call>{% endfor %}";
    let talk = row(r#"{"role": "user", "content": "Time?"},
        {"role": "assistant", "tool_calls": [{"name": "clock"}]},
        {"role": "tool", "content": "9"}, {"role": "assistant", "content": "Nine."}"#);
    let template = THOUGHTS.replace("{{ m.content }}", call);
    assert_eq!(answers(&template, &talk)[0], "<call>clock</call><|im_end|>");
    let rows = [self::talk().to_row(), talk.to_row()];
    reading(&template).check_calls(&rows).unwrap();
    let refusal = reading(CHATML).check_calls(&rows).unwrap_err().to_string();
    assert!(refusal.contains("does not show the tool_calls of message 2"), "{refusal}");
    // A run that has such rows still opens.
    assert_eq!(answers(CHATML, &talk), ["<|im_end|>", "Nine.<|im_end|>"]);
}

#[test]
fn an_answer_that_occurs_in_the_question_is_found_after_it() {
    // As R1-Distill: the invitation opens a block of thoughts, and answers lose theirs.
    let opens = "{% for m in messages %}<|{{ m.role }}|>{{ m.content.split('</think>')[-1] }}\
        {% if m.role == 'assistant' %}<|end|>{% endif %}{% endfor %}\
        {% if add_generation_prompt %}<|assistant|><think>\n{% endif %}";
    // As Mistral: the system's message moves into a question, if that is the last message.
    let moves = "{% for m in messages[1:] %}{% if m.role == 'user' %}[INST]\
        {% if loop.last %}{{ messages[0].content }} {% endif %}{{ m.content }}[/INST]\
        {% else %}{{ m.content.split('</think>')[-1] }}<|end|>{% endif %}{% endfor %}";
    let talk = row(r#"{"role": "system", "content": "Say good or bad."},
        {"role": "user", "content": "Fine: good or bad? "},
        {"role": "assistant", "content": "<think>Hm.</think>good"},
        {"role": "user", "content": "Awful: <bad> or good?"}, {"role": "assistant", "content": "<bad>"}"#);
    for template in [opens, moves] {
        assert_eq!(answers(template, &talk), ["good<|end|>", "<bad><|end|>"], "{template}");
    }
    let greeting = row(r#"{"role": "assistant", "content": "Hello."}"#);
    assert_eq!(answers(opens, &greeting), ["Hello.<|end|>"]);
}

#[test]
fn thoughts_reach_the_template_under_each_usual_key() {
    let template = CHATML.replace("{{ m.content }}", "{{ m.reasoning_content }}|{{ m.thinking }}");
    for key in ["reasoning_content", "thinking", "reasoning"] {
        let talk = row(&format!(
            r#"{{"role": "user", "content": "?"}}, {{"role": "assistant", "content": "", "{key}": "Hm"}}"#
        ));
        assert_eq!(answers(&template, &talk), ["Hm|Hm<|im_end|>"], "{key}");
        let hidden = |template| reading(template).hidden_thoughts(&[talk.to_row()]);
        assert_eq!([hidden(&template), hidden(CHATML)], [0, 1], "{key}");
    }
}

/// The template that an export gets asks the model as it was trained without one.
#[test]
fn a_model_without_a_template_gets_the_one_of_its_training() {
    let folder = read(&folder_files("llama", "model."), "m").unwrap();
    let text = plain_template(&folder).unwrap().expect("it has none");
    let template = ChatTemplate::new(&text, "", "</s>").unwrap();
    let way = Conversations::load(&folder, 99).unwrap();
    assert!(way.template.is_none());
    let end = if way.end.is_some() { "</s>" } else { "" };
    let trained: Vec<String> = (way.pieces(&talk()).unwrap().into_iter())
        .map(|piece| if piece.is_answer { piece.text + end } else { piece.text })
        .collect();
    assert_eq!(template.render(&talk().messages, false).unwrap(), trained.concat());
    let asked = template.render(&talk().messages[..1], true).unwrap();
    assert_eq!(asked, "Is 4 even?\n");
}

fn loss(files: &Files, spec: &str, data: &Dataset) -> f64 {
    let (model, state) = joined(files, spec, data).unwrap();
    held_out_loss(&model, &state)
}

/// The sum of the losses of a whole text is that of its beginning and that of the rest.
#[test]
fn only_the_tokens_of_answers_count() {
    let files = folder_files("llama", "model.");
    let loss_of = |text: &str| loss(&files, "causal", &dataset(&format!("{text}\ta\n{text}\tb\n")));
    let expected = (5.0 * loss_of("a good film it was") - 3.0 * loss_of("a good film")) / 2.0;
    let asked = talks(r#"{"prompt": "a good film", "completion": "it was"}"#, true);
    let found = loss(&files, "chat", &asked);
    assert!((found - expected).abs() < ROUNDING, "{found}, not {expected}");
    let whole = loss(&files, "chat", &talks(r#"{"text": "a good film it was"}"#, true));
    assert!((whole - loss_of("a good film it was")).abs() < ROUNDING);
}

#[test]
fn a_long_conversation_keeps_its_first_answer() {
    let files = folder_files("llama", "model.");
    let asked =
        talks(r#"{"prompt": "a very good film it was not", "completion": "bad film bad"}"#, true);
    let (model, _) = joined(&files, "chat;tokens=4", &asked).unwrap();
    assert_eq!(tokens_of(&model, 0), [8, 3, 5, 3]);
    assert_eq!(weights_of(&model, 0), [0.0, 1.0, 1.0, 1.0]);
    assert!(model.notes().iter().any(|note| note.contains("1 of 1 training texts")));
}

#[test]
fn a_backward_pass_has_the_grads_of_weighted_losses() {
    let files = folder_files("qwen2", "model.");
    let rows = "{\"prompt\": \"a good film\", \"completion\": \"it was\"}\n{\"text\": \"not a bad film\"}\n";
    let (model, state) = joined(&files, "chat", &talks(rows, true)).unwrap();
    let batch = [0, 1];
    let mut scratch = Scratch::default();
    let mut gradient = vec![0.0; state.layout().dim()];
    let loss = model.grads(&state, &batch, &mut gradient, &mut scratch);
    let direct = model.losses(&state, &[None], &batch, &mut scratch)[0];
    assert!((loss - direct).abs() < ROUNDING, "{loss} {direct}");
    // The last word's output row is no answer's target, but the softmax of every counted token moves it.
    let params = state.to_vec();
    let norm: f32 = gradient.iter().map(|grad| grad * grad).sum::<f32>().sqrt();
    let step = 1e-2 / norm;
    let shifted = |sign: f32| -> Vec<f32> {
        params.iter().zip(&gradient).map(|(p, g)| p + sign * step * g).collect()
    };
    let (plus, minus) = model.loss_pair(&shifted(1.0), &shifted(-1.0), &batch, &mut scratch);
    let grad = (plus - minus) / f64::from(2.0 * step * norm);
    assert!((grad / f64::from(norm) - 1.0).abs() < 1e-2, "{grad} {norm}");
}

#[test]
fn running_text_is_joined_and_cut_into_blocks() {
    let files = folder_files("llama", "model.");
    let text: String = (0..40).map(|_| "it was not a very good film\n").collect();
    let raw = text::parse(text.as_bytes(), FileFormat::Plain, &Columns::default()).unwrap();
    let data = Dataset::assemble("text", raw.clone(), Some(raw)).unwrap();
    let (model, _) = joined(&files, "causal;tokens=11", &data).unwrap();
    // 280 words, ten per block after the mark.
    assert_eq!(model.training_rows(), Some(28));
    assert_eq!(tokens_of(&model, 1), [0, 6, 7, 4, 5, 9, 10, 8, 6, 7, 4]);
}

/// The tokenizer stops early at the limit, and once hid that it had cut a text.
#[test]
fn cut_texts_are_counted_for_decoders() {
    let files = folder_files("llama", "model.");
    let (model, _) = joined(&files, "causal;tokens=5", &dataset(ROWS)).unwrap();
    let notes = model.notes().join("\n");
    assert!(notes.contains("1 of 4 training texts") && notes.contains("5 tokens"), "{notes}");
    assert_eq!(tokens_of(&model, 3), [0, 8, 6, 7, 3]);
}

#[test]
fn an_expression_chooses_among_adapters() {
    let files = folder_files("llama", "model.");
    let names = |train: &str| {
        let (model, _) = joined(&files, &format!("causal;lora=2{train}"), &dataset(ROWS)).unwrap();
        model.tensors().into_iter().map(|tensor| tensor.name).collect::<Vec<_>>()
    };
    assert_eq!(names("").len(), 8);
    let some = names(";train=.*layers.1.*q_proj.lora_A.*");
    assert_eq!(some.len(), 2, "{some:?}");
    assert!(some.iter().all(|name| name.contains("layers.1.self_attn.q_proj.lora_")), "{some:?}");
    assert_eq!(names(";train=.*layers.1.*norm.*").len(), 10);
}
