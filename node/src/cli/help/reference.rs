//! The manual's page of all commands and flags, made from the same definitions as the help.

use clap::{Arg, Command};

use super::topics::{COMMANDS, EXIT_CODES, FLAG_GROUPS, topic_of};

const HEAD: &str = "<!-- Generated: rumormill reference > node/docs/reference/commands.md -->
# Commands and flags

`rumormill COMMAND -h` shows the usual flags, and `--help` all of them. Flags override environment variables, which override
[`run.toml`](files.md#runtoml). Results go to stdout, and logs to stderr.
";

/// The page, as Markdown. `program` has its full help.
pub(crate) fn reference(program: &Command) -> String {
    let mut page = format!("{HEAD}\n| | commands |\n|---|---|\n");
    for (heading, topics) in COMMANDS {
        let links = topics.iter().map(|topic| format!("[`{0}`](#rumormill-{0})", topic.name));
        page += &format!("| {heading} | {} |\n", Vec::from_iter(links).join(", "));
    }
    page += &format!("\nEvery command has these flags:\n{}", table(program.get_arguments()));
    page += &format!("\n```text\n{EXIT_CODES}\n```\n");
    for (heading, topics) in COMMANDS {
        page += &format!("\n## {heading}\n");
        for command in topics.iter().filter_map(|topic| program.find_subcommand(topic.name)) {
            page += &section(command, "rumormill");
        }
    }
    page += "\n## Flags that several commands share\n";
    page + &String::from_iter(FLAG_GROUPS.map(|(heading, _)| shared(program, heading)))
}

/// A command with its own flags, and then its subcommands.
fn section(command: &Command, parent: &str) -> String {
    let name = format!("{parent} {}", command.get_name());
    let about = command.get_long_about().or(command.get_about()).map(ToString::to_string);
    let mut text =
        format!("\n### {name}\n\n{}.\n", about.unwrap_or_default().trim_end_matches('.'));
    if let Some(topic) = topic_of(command).filter(|_| parent == "rumormill") {
        let lines =
            topic.examples.iter().map(|line| format!("{name} {line}").trim_end().to_owned());
        text += &format!("\n```sh\n{}\n```\n", Vec::from_iter(lines).join("\n"));
    }
    text += &table(shown(command).filter(|flag| group_of(flag).is_none()));
    let has = |heading: &&str| shown(command).any(|flag| group_of(flag) == Some(heading));
    let link =
        |heading: &str| format!("[{heading}](#flags-{})", heading.to_lowercase().replace(' ', "-"));
    let links = Vec::from_iter(FLAG_GROUPS.iter().map(|group| group.0).filter(has).map(link));
    if !links.is_empty() {
        text += &format!("\nMore flags: {}.\n", links.join(", "));
    }
    text + &String::from_iter(command.get_subcommands().map(|inner| section(inner, &name)))
}

/// The flags of a group, each with the commands that have it.
fn shared(program: &Command, heading: &str) -> String {
    let mut rows: Vec<(String, Vec<&str>)> = Vec::new();
    for command in program.get_subcommands() {
        for row in shown(command).filter(|flag| group_of(flag) == Some(heading)).map(row) {
            match rows.iter_mut().find(|(known, _)| *known == row) {
                Some((_, commands)) => commands.push(command.get_name()),
                None => rows.push((row, vec![command.get_name()])),
            }
        }
    }
    let rows = rows.iter().map(|(row, commands)| format!("{row} {} |\n", commands.join(", ")));
    let rows = String::from_iter(rows);
    format!("\n### Flags: {heading}\n\n| flag | meaning | commands |\n|---|---|---|\n{rows}")
}

fn shown(command: &Command) -> impl Iterator<Item = &Arg> {
    command.get_arguments().filter(|flag| !flag.is_hide_set())
}

fn group_of(flag: &Arg) -> Option<&str> {
    flag.get_help_heading().filter(|heading| FLAG_GROUPS.iter().any(|(name, _)| name == heading))
}

fn table<'a>(flags: impl Iterator<Item = &'a Arg>) -> String {
    let rows = String::from_iter(flags.map(|flag| row(flag) + "\n"));
    if rows.is_empty() { rows } else { format!("\n| flag | meaning |\n|---|---|\n{rows}") }
}

/// A flag's name and value, and what it means.
fn row(flag: &Arg) -> String {
    let has_value = flag.get_action().takes_values();
    let named = flag.get_value_names().and_then(|names| names.first()).map(ToString::to_string);
    let value = named.unwrap_or_else(|| flag.get_id().as_str().to_uppercase());
    let name = match flag.get_long() {
        Some(long) if has_value => format!("--{long} {value}"),
        Some(long) => format!("--{long}"),
        None if flag.is_last_set() => format!("-- {value}"),
        None => value,
    };
    let defaults = flag.get_default_values().iter().map(|value| value.to_string_lossy().into());
    let values = flag.get_possible_values().into_iter().map(|value| value.get_name().to_owned());
    let aliases = flag.get_visible_aliases().into_iter().flatten().map(|long| format!("--{long}"));
    let facts: [(&str, Vec<String>); 4] = [
        ("default", defaults.filter(|_| !flag.is_hide_default_value_set()).collect()),
        ("values", values.collect()),
        ("alias", aliases.collect()),
        ("variable", Vec::from_iter(flag.get_env().map(|name| name.to_string_lossy().into()))),
    ];
    let mut meaning = flag.get_help().map(ToString::to_string).unwrap_or_default();
    for (fact, values) in facts.iter().filter(|(_, values)| has_value && !values.is_empty()) {
        meaning += &format!(" [{fact}: `{}`]", values.join("`, `"));
    }
    format!("| `{}` | {} |", name.replace('|', "\\|"), escaped(&meaning))
}

/// A text in which Markdown sees no emphasis, formula or border of a cell. Code stays code.
fn escaped(text: &str) -> String {
    let plain = |part: &str| part.replace('*', "\\*").replace('$', "\\$").replace('<', "\\<");
    let parts = text.split('`').zip([false, true].into_iter().cycle());
    let parts = parts.map(|(part, is_code)| if is_code { part.into() } else { plain(part) });
    Vec::from_iter(parts).join("`").replace('|', "\\|")
}
