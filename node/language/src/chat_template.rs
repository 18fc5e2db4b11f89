//! Chat templates: the Jinja text with which a model's folder says how a conversation becomes one prompt.
//!
//! Templates are rendered as `transformers` renders them, without documents. A template comes from a
//! stranger, so its work and its memory are bounded.

use std::collections::BTreeMap;
use std::path::Path;

use minijinja::value::{Kwargs, Serde};
use minijinja::{Environment, Error, ErrorKind, Value, context, syntax::SyntaxConfig};
use regex::Regex;
use serde::{Deserialize, Serialize};
use serde_json::ser::{Formatter, PrettyFormatter, Serializer};
use time::{OffsetDateTime, format_description};

use super::folder::{self, FolderError};
use rumormill_data::conversation::ASSISTANT;
pub use rumormill_data::conversation::Message;
use rumormill_data::file::Look;
use rumormill_data::json::Json;

/// The template with which a model reads conversations.
pub struct ChatTemplate {
    environment: Environment<'static>,
    bos: String,
    eos: String,
    /// Whether it shows the calls of a message only if its text is null, as that of R1-Distill does.
    needs_null_content: bool,
}

/// The names under which the environment holds the usual template, and the one for conversations with tools.
const NAME: &str = "chat_template";
const TOOL_USE: &str = "tool_use";

/// The file of a folder that has the template for conversations with tools.
pub const TOOL_TEMPLATE_FILE: &str = "additional_chat_templates/tool_use.jinja";

/// The key of a message's calls of tools.
pub(super) const CALLS: &str = "tool_calls";

/// The work that one rendering may do. One unit pays for one instruction or 64 bytes, so this is at most 128 MB and a
/// fraction of a second. A conversation of a thousand messages needs about a hundredth.
const FUEL: u64 = 2_000_000;

/// The date that templates see unless [`ChatTemplate::at`] sets another: 26 July 2024, in seconds since 1970. Llama 3's
/// template names this day, too, if it has no clock.
const DAY: i64 = 1_721_952_000;

impl ChatTemplate {
    /// Compiles a template. `bos` and `eos` are the texts of the model's marks for the beginning and the end of a text.
    ///
    /// # Errors
    /// If the template is no valid Jinja. The text names the line.
    pub fn new(template: &str, bos: &str, eos: &str) -> Result<ChatTemplate, String> {
        let mut environment = Environment::new();
        let syntax = SyntaxConfig::builder().trim_blocks(true).lstrip_blocks(true).build();
        environment.set_syntax(syntax.map_err(|error| explain(&error))?);
        environment.set_fuel(Some(FUEL));
        environment
            .set_unknown_method_callback(minijinja_contrib::pycompat::unknown_method_callback);
        environment.add_filter("tojson", to_json);
        environment.add_function("raise_exception", |message: String| -> Result<Value, Error> {
            Err(Error::new(ErrorKind::InvalidOperation, message))
        });
        let template = without_generation_marks(template);
        environment.add_template_owned(NAME, template).map_err(|error| explain(&error))?;
        let template = ChatTemplate {
            environment,
            bos: bos.into(),
            eos: eos.into(),
            needs_null_content: false,
        };
        Ok(template.with_time(DAY).fitted_to_calls())
    }

    /// Adds the template for conversations with tools.
    fn with_tool_use(mut self, template: &str) -> Result<ChatTemplate, String> {
        let template = without_generation_marks(template);
        self.environment.add_template_owned(TOOL_USE, template).map_err(|error| explain(&error))?;
        Ok(self)
    }

    /// Finds out whether calls need a null text.
    fn fitted_to_calls(mut self) -> ChatTemplate {
        let calls =
            r#"[{"type": "function", "function": {"name": "the_tool", "arguments": "{}"}}]"#;
        let mut call = Message::new(ASSISTANT, "");
        call.more.insert(CALLS.into(), serde_json::from_str(calls).expect("valid JSON"));
        let messages = [Message::new("user", "?"), call];
        let shows_call =
            |own: &ChatTemplate| own.render(&messages, false).map(|text| text.contains("the_tool"));
        if shows_call(&self) == Ok(false) {
            self.needs_null_content = true;
            self.needs_null_content = shows_call(&self) == Ok(true);
        }
        self
    }

    /// Reads the templates of a model's folder: `chat_template.jinja` and [`TOOL_TEMPLATE_FILE`], or the entry in
    /// `tokenizer_config.json`. `None` if the folder has none.
    ///
    /// # Errors
    /// If a file cannot be read or is no valid template. The error names the file.
    pub fn from_folder(path: &Path, look: Look<'_>) -> Result<Option<ChatTemplate>, FolderError> {
        let json = |name: &str| -> Result<serde_json::Value, FolderError> {
            let path = path.join(name);
            let Some(bytes) = folder::file(&path, look)? else {
                return Ok(serde_json::Value::Null);
            };
            serde_json::from_slice(&bytes)
                .map_err(|error| FolderError::File { path, problem: error.to_string() })
        };
        let text = |name: &str| -> Result<Option<String>, FolderError> {
            let path = path.join(name);
            let text = folder::file(&path, look)?.map(String::from_utf8).transpose();
            text.map_err(|error| FolderError::File { path, problem: error.to_string() })
        };
        let config_name = "tokenizer_config.json";
        let config = json(config_name)?;
        let (file, sources) = match (text("chat_template.jinja")?, &config["chat_template"]) {
            (Some(usual), _) => ("chat_template.jinja", Ok(Sources { usual, tool_use: None })),
            (None, serde_json::Value::Null) => return Ok(None),
            (None, entry) => (config_name, Sources::of_entry(entry)),
        };
        let special = json("special_tokens_map.json")?;
        let mark = |name: &str| {
            let mut entries = [&config, &special].into_iter().filter_map(|file| file.get(name));
            let text = |entry: &serde_json::Value| {
                let text = entry.as_str().or_else(|| entry.get("content")?.as_str());
                text.map(str::to_owned)
            };
            entries.find_map(text).unwrap_or_default()
        };
        let wrong = |file: &str, problem| FolderError::File { path: path.join(file), problem };
        let sources = sources.map_err(|problem| wrong(file, problem))?;
        let template = ChatTemplate::new(&sources.usual, &mark("bos_token"), &mark("eos_token"));
        let template = template.map_err(|problem| wrong(file, problem))?;
        let (file, tool_use) = match (text(TOOL_TEMPLATE_FILE)?, sources.tool_use) {
            (Some(tool_use), _) => (TOOL_TEMPLATE_FILE, tool_use),
            (None, Some(tool_use)) => (file, tool_use),
            (None, None) => return Ok(Some(template)),
        };
        template.with_tool_use(&tool_use).map(Some).map_err(|problem| wrong(file, problem))
    }

    /// The usual template's text.
    pub fn source(&self) -> String {
        self.source_of(NAME)
    }

    /// That of the template for conversations with tools. It is empty without one.
    pub(super) fn tool_use_source(&self) -> String {
        self.source_of(TOOL_USE)
    }

    fn source_of(&self, name: &str) -> String {
        let template = self.environment.get_template(name);
        template.map_or_else(|_| String::new(), |template| template.source().into())
    }

    /// Sets the time that templates see, in seconds since 1970. Some templates tell the model the date. Without this
    /// call, every machine renders the same text on every day.
    #[must_use]
    pub fn with_time(mut self, seconds: i64) -> ChatTemplate {
        self.environment.add_function("strftime_now", move |format: String| date(seconds, &format));
        self
    }

    /// The text that the model reads. With `add_generation_prompt`, it ends where the model's answer begins.
    ///
    /// # Errors
    /// If the template refuses the conversation, or if it does too much work.
    pub fn render(
        &self,
        messages: &[Message],
        add_generation_prompt: bool,
    ) -> Result<String, String> {
        self.render_with(None, messages, add_generation_prompt)
    }

    /// The text that a model reads if it may call these tools.
    ///
    /// # Errors
    /// As for [`ChatTemplate::render`].
    pub fn render_with(
        &self,
        tools: Option<&Json>,
        messages: &[Message],
        add_generation_prompt: bool,
    ) -> Result<String, String> {
        let for_tools = tools.and_then(|_| self.environment.get_template(TOOL_USE).ok());
        let template = for_tools.map_or_else(|| self.environment.get_template(NAME), Ok);
        let template = template.map_err(|error| explain(&error))?;
        let messages: Vec<Shown<'_>> = messages.iter().map(|message| self.shown(message)).collect();
        let text = template.render(context! {
            messages => Serde(messages),
            add_generation_prompt,
            bos_token => &*self.bos,
            eos_token => &*self.eos,
            tools => tools.map(Serde),
            documents => (),
        });
        text.map_err(|error| explain(&error))
    }

    fn shown<'a>(&self, message: &'a Message) -> Shown<'a> {
        let Message { role, content, more } = message;
        let is_null = self.needs_null_content && content.is_empty() && more.contains_key(CALLS);
        let mut more: BTreeMap<&str, &Json> =
            more.iter().map(|(key, value)| (&**key, value)).collect();
        if let Some(thoughts) = thoughts(message) {
            more.entry("thinking").or_insert(thoughts);
            more.insert("reasoning_content", thoughts);
        }
        Shown { role, content: (!is_null).then_some(content), more }
    }
}

/// A message as templates read it.
#[derive(Serialize)]
struct Shown<'a> {
    role: &'a str,
    content: Option<&'a str>,
    #[serde(flatten)]
    more: BTreeMap<&'a str, &'a Json>,
}

/// The thoughts of a message, whichever key its dataset has for them.
pub(super) fn thoughts(message: &Message) -> Option<&Json> {
    ["reasoning_content", "thinking", "reasoning"].iter().find_map(|key| message.more.get(*key))
}

/// The texts of a model's templates.
struct Sources {
    usual: String,
    tool_use: Option<String>,
}

impl Sources {
    /// Those in an entry of `tokenizer_config.json`: a text, or a list of named ones.
    fn of_entry(entry: &serde_json::Value) -> Result<Sources, String> {
        #[derive(Deserialize)]
        struct Named {
            name: String,
            template: String,
        }
        if let Some(text) = entry.as_str() {
            return Ok(Sources { usual: text.to_owned(), tool_use: None });
        }
        let all: Vec<Named> = Deserialize::deserialize(entry)
            .map_err(|_| "chat_template is neither a text nor a list of named texts".to_owned())?;
        let mut all: BTreeMap<String, String> =
            all.into_iter().map(|Named { name, template }| (name, template)).collect();
        let Some(usual) = all.remove("default") else {
            let names: Vec<String> = all.into_keys().collect();
            return Err(format!(
                "has no chat template named \"default\", only {}; rename one of them",
                names.join(", ")
            ));
        };
        Ok(Sources { usual, tool_use: all.remove(TOOL_USE) })
    }
}

/// Replaces the marks around what the assistant wrote. Only transformers knows them, and they change no text.
fn without_generation_marks(template: &str) -> String {
    let replace = |text: &str, mark: &str, by: &str| {
        let pattern = Regex::new(&format!(r"\{{%([-+]?)\s*{mark}\s*([-+]?)%\}}"));
        let pattern = pattern.expect("a valid pattern");
        pattern.replace_all(text, format!("{{%${{1}} {by} ${{2}}%}}")).into_owned()
    };
    replace(&replace(template, "generation", "if true"), "endgeneration", "endif")
}

/// What the template says is wrong, and where.
fn explain(error: &Error) -> String {
    let problem = match error.kind() {
        ErrorKind::OutOfFuel => "needs too much work for one conversation".to_owned(),
        kind => error.detail().map_or_else(|| kind.to_string(), str::to_owned),
    };
    match error.line() {
        Some(line) => format!("the chat template says in line {line}: {problem}"),
        None => format!("the chat template: {problem}"),
    }
}

/// The time in a format of C's `strftime`.
fn date(seconds: i64, format: &str) -> Result<String, Error> {
    let fail = |problem: String| Error::new(ErrorKind::InvalidOperation, problem);
    let time = OffsetDateTime::from_unix_timestamp(seconds).map_err(|e| fail(e.to_string()))?;
    let format = format_description::parse_strftime_owned(format);
    let format = format.map_err(|error| fail(error.to_string()))?;
    time.format(&format).map_err(|error| fail(error.to_string()))
}

/// JSON as Python's `json.dumps` writes it: a space after every comma and colon, nothing escaped for HTML.
fn to_json(value: &Value, options: Kwargs) -> Result<String, Error> {
    let mut out = Vec::new();
    let indent: Option<usize> = options.get("indent")?;
    let written = match indent {
        Some(indent) => {
            // No more than a line's width, because a template from a stranger may name any number.
            let indent = " ".repeat(indent.min(80));
            let style = PrettyFormatter::with_indent(indent.as_bytes());
            value.serialize(&mut Serializer::with_formatter(&mut out, style))
        }
        None => value.serialize(&mut Serializer::with_formatter(&mut out, Spaced)),
    };
    let fail = |problem: String| Error::new(ErrorKind::InvalidOperation, problem);
    written.map_err(|error| fail(error.to_string()))?;
    String::from_utf8(out).map_err(|error| fail(error.to_string()))
}

/// One line of JSON with spaces after commas and colons.
struct Spaced;

impl Formatter for Spaced {
    /// Python has an exponent where Rust has one, but with a sign and two digits.
    fn write_f64<W: ?Sized + std::io::Write>(
        &mut self,
        writer: &mut W,
        value: f64,
    ) -> std::io::Result<()> {
        let text = format!("{value:?}");
        match text.split_once('e').map(|(digits, exponent)| (digits, exponent.parse::<i32>())) {
            Some((digits, Ok(exponent))) => write!(writer, "{digits}e{exponent:+03}"),
            _ => writer.write_all(text.as_bytes()),
        }
    }
    fn begin_array_value<W: ?Sized + std::io::Write>(
        &mut self,
        writer: &mut W,
        first: bool,
    ) -> std::io::Result<()> {
        if first { Ok(()) } else { writer.write_all(b", ") }
    }
    fn begin_object_key<W: ?Sized + std::io::Write>(
        &mut self,
        writer: &mut W,
        first: bool,
    ) -> std::io::Result<()> {
        if first { Ok(()) } else { writer.write_all(b", ") }
    }
    fn begin_object_value<W: ?Sized + std::io::Write>(
        &mut self,
        writer: &mut W,
    ) -> std::io::Result<()> {
        writer.write_all(b": ")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn user(text: &str) -> Vec<Message> {
        vec![Message::new("user", text)]
    }

    fn rendered(template: &str) -> Result<String, String> {
        ChatTemplate::new(template, "<s>", "</s>")?.render(&user("Hi"), true)
    }

    /// `tests/chat_templates.py` made the expected texts.
    #[test]
    fn templates_give_the_texts_of_transformers() {
        #[derive(Deserialize)]
        struct Rendering {
            messages: Vec<Message>,
            add_generation_prompt: bool,
            text: String,
        }
        let templates: BTreeMap<String, String> =
            serde_json::from_str(include_str!("tests/chat_templates.json")).unwrap();
        let renderings: BTreeMap<String, Vec<Rendering>> =
            serde_json::from_str(include_str!("tests/chat_renderings.json")).unwrap();
        assert!(templates.keys().eq(renderings.keys()));
        for (name, template) in &templates {
            let template = ChatTemplate::new(template, "<s>", "</s>").unwrap();
            for Rendering { messages, add_generation_prompt, text } in &renderings[name] {
                let ours = template.render(messages, *add_generation_prompt);
                assert_eq!(ours.as_ref(), Ok(text), "{name}");
            }
        }
    }

    #[test]
    #[ignore = "longer: takes a few seconds"]
    fn hostile_templates_are_stopped() {
        for template in [
            "{% for a in range(9999) %}{% for b in range(9999) %}x{% endfor %}{% endfor %}",
            "{% set ns = namespace(t='x') %}{% for a in range(64) %}{% set ns.t = ns.t ~ ns.t %}{% endfor %}",
            "{{ 'x' * 99999999999 }}",
            "{{ 'xxxxxxxx'.replace('', 'x' * 99999999) }}",
        ] {
            let error = rendered(template).unwrap_err();
            assert!(error.contains("too much work"), "{template}: {error}");
        }
        let deep = format!("{{{{ {}1{} }}}}", "(".repeat(100_000), ")".repeat(100_000));
        for template in [
            &deep,
            "{% macro m() %}{{ m() }}{% endmacro %}{{ m() }}",
            "{% include 'chat_template' %}",
        ] {
            assert!(rendered(template).is_err());
        }
    }

    #[test]
    fn a_refusal_names_its_line() {
        let error =
            rendered("{% if true %}\n{{ raise_exception('roles must alternate') }}{% endif %}");
        assert_eq!(error.unwrap_err(), "the chat template says in line 2: roles must alternate");
        assert!(rendered("\n\n{% if %}").unwrap_err().contains("line 3"));
    }

    #[test]
    fn the_date_can_be_set() {
        let template = ChatTemplate::new("{{ strftime_now('%Y-%m-%d %H:%M') }}", "", "").unwrap();
        assert_eq!(template.render(&[], false).unwrap(), "2024-07-26 00:00");
        assert_eq!(template.with_time(951_868_799).render(&[], false).unwrap(), "2000-02-29 23:59");
        assert!(rendered("{{ strftime_now('%Q') }}").is_err());
    }

    #[test]
    fn a_folder_has_its_template_in_one_of_two_files() {
        let read = |files: &[(&str, &str)]| {
            let template = ChatTemplate::from_folder(Path::new("m"), &|path| {
                let file = files.iter().find(|(name, _)| path == Path::new("m").join(name));
                let (_, text) = file.ok_or(std::io::ErrorKind::NotFound)?;
                Ok(rumormill_data::file::Found::bytes(text.as_bytes().to_vec()))
            });
            template.map(|template| {
                template.map(|template| template.render(&user("Hi"), true).unwrap())
            })
        };
        let text = "{{ bos_token ~ messages[0].content ~ eos_token }}";
        let config = |template: &str| {
            format!(
                r#"{{"bos_token": "<s>", "eos_token": {{"content": "</s>"}}, "chat_template": {template}}}"#
            )
        };
        let one = config(&format!("{text:?}"));
        let several = config(&format!(
            r#"[{{"name": "tool_use", "template": "no"}}, {{"name": "default", "template": {text:?}}}]"#
        ));
        assert_eq!(read(&[]).unwrap(), None);
        assert_eq!(read(&[("tokenizer_config.json", "{}")]).unwrap(), None);
        for config in [&one, &several] {
            assert_eq!(read(&[("tokenizer_config.json", config)]).unwrap().unwrap(), "<s>Hi</s>");
        }
        let files =
            [("tokenizer_config.json", &*one), ("chat_template.jinja", "own {{ bos_token }}")];
        assert_eq!(read(&files).unwrap().unwrap(), "own <s>");
        let files = [
            ("special_tokens_map.json", r#"{"bos_token": "<b>"}"#),
            ("chat_template.jinja", "{{ bos_token }}"),
        ];
        assert_eq!(read(&files).unwrap().unwrap(), "<b>");
        for (template, says) in [("3", "neither a text"), ("[]", "default"), (r#""{{""#, "line 1")]
        {
            let error = read(&[("tokenizer_config.json", &config(template))]).unwrap_err();
            assert!(error.to_string().contains(says), "{error}");
        }
    }
}
