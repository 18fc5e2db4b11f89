//! `rumormill chat`: a conversation with a language model.

use std::io::{IsTerminal, Read};
use std::ops::ControlFlow;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{SystemTime, UNIX_EPOCH};

use anyhow::{Context, Result, bail};
use rumormill_language::{ChatTemplate, Completion, Folder, Generator, Message, Sampling};

use crate::config::look::look;
use crate::console::{refuse_if, usage};
use crate::terminal::print;

/// Talk with a language model, or let it continue texts.
///
/// Ctrl-C ends an answer, Ctrl-D ends the program. A model without a chat template continues each text.
#[derive(Clone, Debug, clap::Args)]
pub(crate) struct ChatArgs {
    /// The model: a folder of --export or of Hugging Face, a .gguf file, hub:OWNER/NAME[@REVISION], or a llama2.c .bin
    #[arg(value_name = "DIR")]
    model: PathBuf,
    /// Adapters for the model: the folder `adapter` of an export, or a LoRA folder of PEFT
    #[arg(long, value_name = "DIR")]
    adapter: Option<PathBuf>,
    /// One question. The program prints the answer and ends (default: lines from the terminal, or one text from a pipe)
    prompt: Option<String>,
    /// What the model should know or do, before the conversation
    #[arg(long, value_name = "TEXT")]
    system: Option<String>,
    /// How much chance decides: 0 always takes the most likely token
    #[arg(long, default_value_t = 0.7)]
    temperature: f64,
    /// Tokens are drawn from the smallest set that has this probability
    #[arg(long, value_name = "P", default_value_t = 0.9)]
    top_p: f64,
    /// Maximum number of tokens per answer
    #[arg(long, value_name = "N", default_value_t = 512)]
    max_tokens: usize,
    /// Number from which chance follows. The same seed gives the same answers (default: the time)
    #[arg(long)]
    seed: Option<u64>,
}

/// Runs the command.
pub(crate) fn run(args: &ChatArgs) -> Result<u8> {
    if !(args.temperature >= 0.0 && args.temperature.is_finite()) {
        return Err(usage("--temperature must be 0 or more"));
    }
    refuse_if(!(args.top_p > 0.0 && args.top_p <= 1.0), "--top-p must be above 0, and at most 1")?;
    let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    let mut sampling = Sampling {
        temperature: args.temperature,
        top_p: args.top_p,
        max_tokens: args.max_tokens,
        seed: args.seed.unwrap_or(now.as_nanos() as u64),
        ..Sampling::default()
    };
    let writer = Writer::read(&args.model, args.adapter.as_deref())?;
    if args.system.is_some() && writer.template.is_none() {
        bail!("{} has no chat template, so --system means nothing to it", args.model.display());
    }
    let system = args.system.iter().map(|text| Message::new("system", text));
    let mut talk: Vec<Message> = system.collect();
    let stdin = std::io::stdin();
    let once = match &args.prompt {
        Some(prompt) => Some(prompt.clone()),
        None if stdin.is_terminal() => None,
        None => {
            let mut text = String::new();
            stdin.lock().read_to_string(&mut text).context("cannot read the text from the pipe")?;
            Some(text.trim_end().to_owned())
        }
    };
    if let Some(prompt) = once {
        talk.push(Message::new("user", prompt));
        writer.answer(&mut talk, &sampling, &AtomicBool::new(false))?;
        return Ok(0);
    }
    let interrupts = Interrupts::new()?;
    say!("Ctrl-C ends an answer, Ctrl-D ends the program");
    loop {
        crate::console::tell("> ");
        let mut line = String::new();
        if stdin.read_line(&mut line).context("cannot read from the terminal")? == 0 {
            say!("");
            return Ok(0);
        }
        let line = line.trim_end_matches(['\r', '\n']);
        if line.trim().is_empty() {
            continue;
        }
        talk.push(Message::new("user", line));
        let answered =
            interrupts.during(|is_stopped| writer.answer(&mut talk, &sampling, is_stopped));
        if let Err(error) = answered {
            say!("error: {error:#}");
            talk.pop();
        }
        // Otherwise the same question would always get the same answer.
        sampling.seed = sampling.seed.wrapping_add(1);
    }
}

/// Ctrl-C from the terminal. It stops an answer. While no answer is written, it ends the program.
struct Interrupts {
    is_answering: Arc<AtomicBool>,
    is_stopped: Arc<AtomicBool>,
    /// It waits for the signal as long as it lives.
    _runtime: tokio::runtime::Runtime,
}

impl Interrupts {
    fn new() -> Result<Interrupts> {
        let (is_answering, is_stopped) =
            (Arc::<AtomicBool>::default(), Arc::<AtomicBool>::default());
        let runtime = crate::daemon::runtime()?;
        let (answering, stopped) = (Arc::clone(&is_answering), Arc::clone(&is_stopped));
        runtime.spawn(async move {
            while tokio::signal::ctrl_c().await.is_ok() {
                if !answering.load(Ordering::SeqCst) {
                    say!("");
                    std::process::exit(130);
                }
                stopped.store(true, Ordering::SeqCst);
            }
        });
        Ok(Interrupts { is_answering, is_stopped, _runtime: runtime })
    }

    fn during<T>(&self, answer: impl FnOnce(&AtomicBool) -> T) -> T {
        self.is_stopped.store(false, Ordering::SeqCst);
        self.is_answering.store(true, Ordering::SeqCst);
        let answer = answer(&self.is_stopped);
        self.is_answering.store(false, Ordering::SeqCst);
        answer
    }
}

/// A model that writes, with the form in which it reads conversations.
pub(crate) struct Writer {
    generator: Generator,
    template: Option<ChatTemplate>,
}

impl Writer {
    /// Reads a model.
    pub(crate) fn read(path: &Path, adapter: Option<&Path>) -> Result<Writer> {
        rumormill_language::memory::huge_pages(true);
        let path = crate::config::hub::located(path)?;
        let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
        let folder = Folder::read(&path, &look)?;
        let template = ChatTemplate::from_folder(&folder.path, &|path| folder.look(path))?;
        let mut generator = Generator::new(&folder)?;
        if let Some(adapter) = adapter {
            generator.adapt(adapter, &look)?;
        }
        Ok(Writer {
            generator,
            template: template.map(|template| template.with_time(now.as_secs() as i64)),
        })
    }

    /// What the model reads before it writes. A model without a template reads only the last message.
    fn prompt(&self, talk: &[Message]) -> Result<Vec<u32>> {
        let tokenizer = self.generator.tokenizer();
        let tokens = match (&self.template, talk.last()) {
            (Some(template), _) => {
                let text = template.render(talk, true).map_err(anyhow::Error::msg)?;
                // The template writes the marks of beginning and end itself.
                tokenizer.continuation(&text)
            }
            (None, last) => {
                let text = last.map(|message| message.content.clone()).unwrap_or_default();
                let encoded = tokenizer.encode(&[text], usize::MAX);
                encoded.map(|mut encoded| encoded.pop().unwrap_or_default().0)
            }
        };
        tokens.map_err(anyhow::Error::msg)
    }

    /// What the model reads before it answers a question, or continues a text.
    pub(crate) fn question(&self, text: &str) -> Result<Vec<u32>> {
        self.prompt(&[Message::new("user", text)])
    }

    /// What the model writes after each of these, as one batch.
    pub(crate) fn complete(
        &self,
        prompts: &[Vec<u32>],
        sampling: &Sampling,
    ) -> Result<Vec<Completion>> {
        Ok(self.generator.generate(prompts, sampling, |_| ControlFlow::Continue(()))?)
    }

    /// Prints the answer while it is written, and adds it to the conversation. If the conversation is longer than the
    /// model can read, its beginning is left out.
    fn answer(
        &self,
        talk: &mut Vec<Message>,
        sampling: &Sampling,
        is_stopped: &AtomicBool,
    ) -> Result<()> {
        let first = usize::from(talk[0].role == "system");
        let room = self.generator.positions().saturating_sub(sampling.max_tokens.min(
            // At least half of the places are for the conversation.
            self.generator.positions() / 2,
        ));
        let mut prompt = self.prompt(talk)?;
        while prompt.len() > room && talk.len() > first + 2 {
            // A question and its answer.
            talk.drain(first..first + 2);
            prompt = self.prompt(talk)?;
        }
        let mut printed = 0;
        let completions = self.generator.generate(&[prompt], sampling, |piece| {
            printed += piece.text.len();
            match is_stopped.load(Ordering::SeqCst) || print(&visible(piece.text)).is_err() {
                true => ControlFlow::Break(()),
                false => ControlFlow::Continue(()),
            }
        })?;
        let text = completions.into_iter().next().map(|completion| completion.text);
        let text = text.unwrap_or_default();
        print(&(visible(text.get(printed..).unwrap_or_default()) + "\n"))?;
        talk.push(Message::new("assistant", text));
        Ok(())
    }
}

/// A model's text without characters that control a terminal.
fn visible(text: &str) -> String {
    text.chars().filter(|c| !c.is_control() || ['\n', '\t'].contains(c)).collect()
}
