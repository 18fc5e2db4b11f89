//! What differs between operating systems. `unix` and `windows` have the same items, and no other module asks which system it is on.
//!
//! `loopback` is the local channel of Windows, and `search` finds its programs. `shared` has the memory through which weights pass, and `memory` the system's figures.
//! `git` asks that program about a folder.

pub(crate) mod git;
#[cfg(any(windows, test))]
mod loopback;
pub(crate) mod memory;
#[cfg(any(windows, test))]
mod search;
pub(crate) mod shared;
#[cfg(unix)]
mod unix;
#[cfg(windows)]
mod windows;

use std::io;

use libp2p::futures::StreamExt;
use libp2p::futures::stream::{BoxStream, SelectAll};
pub(crate) use rumormill_supervisor::Signal;

#[cfg(unix)]
pub(crate) use self::unix::*;
#[cfg(windows)]
pub(crate) use self::windows::*;

/// Signals that no longer end this program by themselves.
pub(crate) struct Signals(SelectAll<BoxStream<'static, Signal>>);

impl Signals {
    /// Listens from now on. It needs a runtime of tokio.
    pub(crate) fn new(kinds: &[Signal]) -> io::Result<Signals> {
        let of = |&kind: &Signal| Ok(arrivals(kind)?.map(move |()| kind).boxed());
        kinds.iter().map(of).collect::<io::Result<_>>().map(Signals)
    }

    /// Waits for one of them.
    pub(crate) async fn next(&mut self) -> Signal {
        match self.0.next().await {
            Some(signal) => signal,
            None => std::future::pending().await,
        }
    }
}

/// What a child process has to do with the user's terminal.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Role {
    /// It has the terminal, as if the user had started it.
    Foreground,
    /// It gets the user's signals, but not the terminal.
    Background,
    /// Only this program ends it.
    Helper,
}

/// The words of a command in which a backslash is a letter like any other, as in the paths of Windows. `None` if a quote stays open.
#[cfg(any(windows, test))]
fn split_plainly(command: &str) -> Option<Vec<String>> {
    let (mut words, mut word, mut quote) = (Vec::new(), None::<String>, None);
    for letter in command.chars() {
        match (quote, letter) {
            (Some(open), _) if open == letter => quote = None,
            (None, '"' | '\'') => {
                quote = Some(letter);
                word.get_or_insert_default();
            }
            (None, _) if letter.is_whitespace() => words.extend(word.take()),
            _ => word.get_or_insert_default().push(letter),
        }
    }
    words.extend(word);
    quote.is_none().then_some(words)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn paths_of_windows_keep_their_backslashes() {
        let words = split_plainly(r#" "C:\Program Files\python.exe"  C:\work\model.py 'a "b' "" "#);
        let expected = [r"C:\Program Files\python.exe", r"C:\work\model.py", "a \"b", ""];
        assert_eq!(words.unwrap(), expected);
        assert_eq!(split_plainly("python \"model.py"), None);
    }
}
