//! The help of the commands. `-h` fits a screen: the usual flags and an example. `--help` has all flags, in groups.

mod reference;
mod topics;

use clap::{Arg, Command};

pub(super) use reference::reference;
use topics::{COMMANDS, EXIT_CODES, FLAG_GROUPS, Topic, USUAL_FLAGS, topic_of};

/// The widest line of a help, in characters.
const WIDTH_MAX: usize = 100;

/// The program with the help of `--help`.
pub(super) fn full(program: Command) -> Command {
    let group = |(heading, topics): &(&str, &[Topic])| format!("{heading}:\n{}\n", lines(topics));
    let commands = String::from_iter(COMMANDS.iter().map(group));
    program
        .max_term_width(WIDTH_MAX)
        .help_template(template(&format!("{commands}Options:\n{{options}}{{after-help}}")))
        .after_help(EXIT_CODES)
        .mut_subcommands(|command| match topic_of(&command) {
            Some(topic) => grouped(command).after_help(examples(topic)),
            None => command,
        })
}

/// The program with the help of `-h`.
pub(super) fn brief(program: Command) -> Command {
    let [(_, training), others @ ..] = COMMANDS;
    let names = |(heading, topics): &(&str, &[Topic])| {
        let names = Vec::from_iter(topics.iter().map(|topic| topic.name));
        format!("  {heading:<11}  {}\n", names.join(", "))
    };
    let commands = format!(
        "Training:\n{}\nMore commands:\n{}\n{}",
        lines(training),
        String::from_iter(others.iter().map(names)),
        "Try `rumormill local`. `rumormill COMMAND -h` has examples, and --help has all."
    );
    program
        .max_term_width(WIDTH_MAX)
        .help_template(template(&commands))
        .mut_args(|flag| flag.hide(true))
        .mut_subcommands(|command| match topic_of(&command) {
            Some(topic) => shortened(command, topic.usual)
                .about(topic.summary)
                .after_help(format!("{}\n\n--help has all flags and details.", examples(topic))),
            None => command,
        })
}

fn template(commands: &str) -> String {
    format!("{{about}}\n\n{{usage-heading}} {{usage}}\n\n{commands}")
}

/// A line for each command.
fn lines(topics: &[Topic]) -> String {
    topics.iter().map(|topic| format!("  {:<11}  {}\n", topic.name, topic.summary)).collect()
}

fn examples(topic: &Topic) -> String {
    let lines = topic.examples.iter().map(|line| format!("\n  rumormill {} {line}", topic.name));
    let heading = if topic.examples.len() == 1 { "Example:" } else { "Examples:" };
    heading.to_owned() + &String::from_iter(lines.map(|line| line.trim_end().to_owned()))
}

/// Whether a command has the many flags of training data.
fn reads_data(command: &Command) -> bool {
    command.get_arguments().any(|flag| flag.get_id() == "script")
}

/// Puts the flags of a command that has many into groups.
fn grouped(mut command: Command) -> Command {
    if !reads_data(&command) {
        return command;
    }
    for (heading, flags) in FLAG_GROUPS {
        for (place, long) in flags.split(' ').enumerate() {
            let flag = command.get_arguments().find(|flag| flag.get_long() == Some(long));
            if let Some(id) = flag.map(|flag| flag.get_id().clone()) {
                // This moves the flag to the end, so the groups get the order of their table.
                command =
                    command.mut_arg(id, |flag| flag.help_heading(heading).display_order(place));
            }
        }
    }
    command.mut_args(|flag| if flag.is_positional() { flag.help_heading(None) } else { flag })
}

/// Hides all flags but the `usual` ones, if there is such a list. The others get a short line, or keep their first sentence.
fn shortened(command: Command, usual: &str) -> Command {
    let lines = if reads_data(&command) { USUAL_FLAGS } else { &[] };
    let shorten = |flag: Arg| {
        let name = flag.get_long().unwrap_or(flag.get_id().as_str());
        let place = usual.split(' ').position(|usual| usual == name);
        let text = match lines.iter().find(|(usual, _)| *usual == name) {
            Some((_, line)) => (*line).into(),
            None => first_sentence(flag.get_help()),
        };
        let has_value = flag.get_action().takes_values();
        let flag = flag.help(text).long_help(None).help_heading(None).hide_env(has_value);
        match place {
            Some(place) => flag.display_order(place).hide_default_value(has_value),
            None if usual.is_empty() || flag.is_positional() => flag,
            None => flag.hide(true),
        }
    };
    command.long_about(None).mut_args(shorten).mut_subcommands(|inner| {
        let about = first_sentence(inner.get_about());
        shortened(inner, "").about(about)
    })
}

fn first_sentence(text: Option<&impl ToString>) -> String {
    let text = text.map(ToString::to_string).unwrap_or_default();
    let ends = [". ", "; ", " (default", " [default"].map(|end| text.find(end));
    text[..ends.into_iter().flatten().min().unwrap_or(text.len())].to_owned()
}
