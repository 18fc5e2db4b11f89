//! The log on stderr. No kind of line can fill it.

use std::collections::HashMap;
use std::fmt;
use std::io::IsTerminal;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use rumormill::data::printable;
use tracing::callsite::Identifier;
use tracing::field::Field;
use tracing::{Event, Subscriber};
use tracing_subscriber::Layer;
use tracing_subscriber::field::MakeExt;
use tracing_subscriber::filter::Targets;
use tracing_subscriber::fmt::format::{Writer, debug_fn};
use tracing_subscriber::layer::{Context, SubscriberExt};
use tracing_subscriber::util::SubscriberInitExt;

// The flags that all commands have. A doc comment here would become the program's help.
#[derive(clap::Args)]
pub(crate) struct LogArgs {
    /// Log level on stderr: error, warn, info, debug, trace, or a filter by module
    #[arg(long, global = true, env = "RUMORMILL_LOG")]
    pub(crate) log: Option<String>,
    /// Format of the log
    #[arg(long, global = true, value_enum, default_value_t = LogFormat::Text)]
    pub(crate) log_format: LogFormat,
}

#[derive(Clone, Copy, clap::ValueEnum)]
pub(crate) enum LogFormat {
    Text,
    Json,
}

/// Starts the log. Debugging levels and filters by module show every line.
pub(crate) fn start(level: &str, format: LogFormat) -> Result<(), String> {
    // A level alone applies to this program. The libraries' own logs are shown only on request.
    let directives = match level {
        "error" | "warn" | "info" | "debug" | "trace" => {
            // Their lines come in healthy runs, too: one for every interface without a route.
            let silent = "yamux=off,libp2p_mdns=off,quinn_udp=off,igd_next=off";
            format!("warn,libp2p=error,{silent},rumormill={level},rumormill_node={level}")
        }
        other => other.into(),
    };
    // An empty part would stand for errors of everything.
    let parts = directives.split(',').filter(|part| !part.trim().is_empty());
    let filter: Targets = parts
        .collect::<Vec<_>>()
        .join(",")
        .parse()
        .map_err(|error| format!("{directives}: {error}"))?;
    let lines =
        tracing_subscriber::fmt::layer().with_writer(std::io::stderr).with_target(false).with_ansi(
            std::io::stderr().is_terminal()
                && std::env::var_os("NO_COLOR").is_none_or(|value| value.is_empty()),
        );
    let repeats = matches!(level, "error" | "warn" | "info").then(Repeats::default);
    let registry = tracing_subscriber::registry().with(filter).with(repeats);
    let fields = debug_fn(write_field).delimited(" ");
    match format {
        // A person who watches needs no clock.
        LogFormat::Text if level == "info" && std::io::stderr().is_terminal() => {
            registry.with(lines.without_time().fmt_fields(fields)).init()
        }
        LogFormat::Text => registry.with(lines.fmt_fields(fields)).init(),
        LogFormat::Json => registry.with(lines.json()).init(),
    }
    Ok(())
}

/// Writes the message of a line, or another field. Their texts may be those of peers and files, so they must not control a terminal.
fn write_field(line: &mut Writer<'_>, field: &Field, value: &dyn fmt::Debug) -> fmt::Result {
    let text = printable(&format!("{value:?}"));
    match field.name() {
        "message" => line.write_str(&text),
        name => write!(line, "{name}={text}"),
    }
}

/// Each kind of line may come this often at once, and then once per pause. That is 1,840 lines in a month.
const BURST: u32 = 400;
const PAUSE: Duration = Duration::from_secs(1800);

/// Leaves out lines that come too often, such as those about a link that breaks every minute.
#[derive(Default)]
struct Repeats {
    /// For each place in the code, when it could write a whole burst again.
    rested_at: Mutex<HashMap<Identifier, Instant>>,
}

impl<S: Subscriber> Layer<S> for Repeats {
    fn event_enabled(&self, event: &Event<'_>, _: Context<'_, S>) -> bool {
        let now = Instant::now();
        admits(self.rested_at.lock().entry(event.metadata().callsite()).or_insert(now), now)
    }
}

fn admits(rested_at: &mut Instant, now: Instant) -> bool {
    let is_admitted = *rested_at < now + BURST * PAUSE;
    if is_admitted {
        *rested_at = now.max(*rested_at) + PAUSE;
    }
    is_admitted
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_line_per_minute_is_thinned_and_one_per_hour_is_not() {
        let lines = |pause: usize| {
            let start = Instant::now();
            let (mut rested_at, seconds) = (start, (0..30 * 86_400).step_by(pause));
            seconds
                .filter(|second| admits(&mut rested_at, start + Duration::from_secs(*second)))
                .count()
        };
        assert_eq!((lines(60), lines(3600)), (1840, 720));
    }
}
