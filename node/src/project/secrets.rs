//! Recognizes keys and tokens: by the name of a file, and by its content.

use std::fs::File;
use std::io::{self, Read};
use std::path::Path;
use std::sync::LazyLock;

use regex::bytes::{Regex, RegexBuilder};

/// Files and folders with these names hold secrets. A star stands for any text.
const NAMES: &str = ".env .env.* *.env .envrc *.key *.pem *.p12 *.pfx *.ppk *.jks *.keystore \
    *.kdbx *.tfstate *.token *.secret .secrets id_rsa* id_dsa* id_ecdsa* id_ed25519* .ssh .gnupg \
    .aws .kube .huggingface .netrc _netrc .pypirc .npmrc .pgpass .s3cfg .boto .git-credentials \
    kaggle.json token.json credentials*.json client_secret*.json service-account*.json \
    service_account*.json secrets.toml secrets.yaml secrets.yml secrets.json secrets.ini";

/// What a secret is called, and its pattern. If that has a group, the group must look random.
type Rule = (&'static str, &'static str);

/// The secrets with which people get into a run. No flag sends them.
const OF_RUMORMILL: [Rule; 3] = [
    ("a key of rumormill", r"rumormill-ed25519-seed-1 [0-9a-f]{64}"),
    ("a ticket", r"[Rr]umor[1-9A-HJ-NP-Za-km-z]{60}"),
    ("a run's invitation", r"invite[1-9A-HJ-NP-Za-km-z]{60}"),
];

const OF_OTHERS: [Rule; 10] = [
    (
        "a private key",
        r"-----BEGIN [A-Z0-9 ]*PRIVATE KEY(?: BLOCK)?-----|PuTTY-User-Key-File-\d|AGE-SECRET-KEY-1\w{50}",
    ),
    ("a Hugging Face token", r"\b(?:hf|api_org)_[A-Za-z0-9]{30}"),
    (
        "a GitHub or GitLab token",
        r"\b(?:gh[pousr]_[A-Za-z0-9]{36}|github_pat_\w{50}|glpat-[\w-]{20})",
    ),
    ("an AWS key", r"\b(?:AKIA|ASIA)[A-Z2-7]{16}\b"),
    ("a Google key", r"\b(?:AIza[\w-]{35}|GOCSPX-[\w-]{28}|ya29\.[\w-]{40})"),
    ("a Slack token", r"\bxox[abeprs]-\d+-[\w-]{16}|hooks\.slack\.com/services/T\w+/B\w+/\w{20}"),
    ("a PyPI or npm token", r"\b(?:pypi-AgE[\w-]{50}|npm_[A-Za-z0-9]{36})"),
    ("an API key", r"\b(?:sk-|[sr]k_live_|gsk_|wandb_v1_)([\w-]{24,})"),
    ("a password in a URL", r#"://[\w.%+-]*:([^\s/@"'$<{]{8,})@"#),
    (
        "a key or a token",
        r#"(?i:(?:api|access|secret|private|account)[_-]?key|token|secret|passw(?:or)?d|login\(key|bearer)\\?["']?\]?(?: *[=:] *| )\\?["']?([\w+/.=-]{20,}\(?)"#,
    ),
];

/// A file is searched in pieces of this length. Each begins with the end of the one before.
const PIECE_LEN: u64 = 1 << 20;
const OVERLAP: usize = 512;

/// Only this part of a binary file is searched. Pickled settings are small, and weights are large.
const BINARY_LEN_MAX: u64 = 16 << 20;

/// A run file has its `[run]` table within this many bytes, and at most this length.
const RUN_FILE_HEAD: u64 = 4096;
const RUN_FILE_LEN_MAX: u64 = 16 << 20;

/// Which secrets are searched for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Search {
    All,
    /// Only keys, tickets and invitations of rumormill.
    OfRumormill,
}

/// A secret that was found.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Secret {
    /// What it is, such as "a private key".
    pub(crate) kind: &'static str,
    /// Its line, from 1.
    pub(crate) line: usize,
}

impl Secret {
    /// Whether it is a key, a ticket or an invitation of rumormill.
    pub(crate) fn is_of_rumormill(&self) -> bool {
        OF_RUMORMILL.iter().any(|(kind, _)| *kind == self.kind)
    }
}

/// Whether files or folders of this name usually hold secrets.
pub(super) fn is_secret_name(name: &str) -> bool {
    let name = name.to_ascii_lowercase();
    NAMES.split_whitespace().any(|pattern| match pattern.split_once('*') {
        Some((start, end)) => name.starts_with(start) && name.ends_with(end),
        None => name == pattern,
    })
}

/// Whether a file describes a run of rumormill, whatever its name is.
pub(super) fn is_run_file(path: &Path) -> bool {
    let read = |len: u64| {
        let mut bytes = Vec::new();
        // A file that cannot be read is reported when it is searched.
        let _ = File::open(path).and_then(|file| file.take(len).read_to_end(&mut bytes));
        String::from_utf8_lossy(&bytes).into_owned()
    };
    read(RUN_FILE_HEAD).contains("[run]")
        && read(RUN_FILE_LEN_MAX)
            .parse::<toml::Table>()
            .is_ok_and(|file| file.get("run").is_some_and(|run| run.get("base_hash").is_some()))
}

/// Finds a secret in a text or a binary file.
pub(crate) fn find(mut source: impl Read, search: Search) -> io::Result<Option<Secret>> {
    let mut piece = Vec::new();
    let mut len = source.by_ref().take(PIECE_LEN).read_to_end(&mut piece)? as u64;
    // PowerShell writes UTF-16, in which each letter of a token is followed by a zero byte.
    let is_utf16 = piece.starts_with(&[0xff, 0xfe]) || piece.starts_with(&[0xfe, 0xff]);
    let len_max = if piece.contains(&0) { BINARY_LEN_MAX } else { u64::MAX };
    let line_ends = |bytes: &[u8]| bytes.iter().filter(|byte| **byte == b'\n').count();
    let mut line = 1;
    loop {
        if is_utf16 {
            piece.retain(|byte| *byte != 0);
        }
        if let Some((kind, offset)) = first_match(&piece, search) {
            return Ok(Some(Secret { kind, line: line + line_ends(&piece[..offset]) }));
        }
        let done = piece.len().saturating_sub(OVERLAP);
        line += line_ends(&piece[..done]);
        piece.drain(..done);
        let more = source.by_ref().take(PIECE_LEN.min(len_max - len)).read_to_end(&mut piece)?;
        if more == 0 {
            return Ok(None);
        }
        len += more as u64;
    }
}

/// The first rule that some bytes break, and the offset at which they do.
fn first_match(bytes: &[u8], search: Search) -> Option<(&'static str, usize)> {
    static RULES: LazyLock<Vec<(&str, Regex)>> = LazyLock::new(|| {
        let compile = |(kind, pattern): Rule| {
            (kind, RegexBuilder::new(pattern).unicode(false).build().expect("a valid pattern"))
        };
        OF_RUMORMILL.into_iter().chain(OF_OTHERS).map(compile).collect()
    });
    let rules = match search {
        Search::All => &RULES[..],
        Search::OfRumormill => &RULES[..OF_RUMORMILL.len()],
    };
    rules.iter().find_map(|(kind, pattern)| {
        let found = pattern
            .captures_iter(bytes)
            .find(|found| found.get(1).is_none_or(|value| looks_random(value.as_bytes())))?;
        Some((*kind, found.get_match().start()))
    })
}

/// Whether a value looks random, unlike a name such as `tokenizer_v2.bos_token_id`. Then it
/// often switches between digits, lowercase and uppercase letters.
fn looks_random(value: &[u8]) -> bool {
    // It is a function call.
    if value.ends_with(b"(") {
        return false;
    }
    let changes = value.array_windows().filter(|[before, after]| {
        let are_mixed = before.is_ascii_digit() != after.is_ascii_digit()
            || (before.is_ascii_lowercase() && after.is_ascii_uppercase());
        are_mixed && before.is_ascii_alphanumeric() && after.is_ascii_alphanumeric()
    });
    let has_digit = value.iter().any(u8::is_ascii_digit);
    // Without a digit, a name in camel case changes about once in five letters.
    let letters_per_change = if has_digit { 7 } else { 5 };
    changes.count() * letters_per_change > value.len()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Made up, like all values here. Prefixes are separate, so that this file matches no rule.
    const RANDOM: &str = "q7Lm2Xc9Vb4Nz8Ka1Sd5Fg3Hj6Wp7Rt2Yu9Ei4";
    const HEX: &str = "9f86d081884c7d659a2feaa0c55ad015a3bf4f1b";

    fn kind_in(text: &str) -> Option<&'static str> {
        find(text.as_bytes(), Search::All).unwrap().map(|secret| secret.kind)
    }

    #[test]
    fn keys_and_tokens_are_found_in_code_settings_and_notebooks() {
        let begin = "-----BEGIN";
        for (text, kind) in [
            (format!("login(\"hf_{RANDOM}\")"), "a Hugging Face token"),
            (format!("git+https://ghp_{RANDOM}@github.com/a/b"), "a GitHub or GitLab token"),
            (format!("{{\"key\": \"{begin} PRIVATE KEY-----\\nAB\"}}"), "a private key"),
            (format!("{begin} OPENSSH PRIVATE KEY-----\r\n"), "a private key"),
            (format!("id = AKIA{}", "QW3RTY7UIOP2ASDF"), "an AWS key"),
            (format!("OpenAI(api_key='sk-proj-{RANDOM}')"), "an API key"),
            (format!("os.environ[\"WANDB_API_KEY\"] = \"{HEX}\""), "a key or a token"),
            (format!("export WANDB_API_KEY={HEX}"), "a key or a token"),
            (format!("\"wandb.login(key=\\\"{HEX}\\\")\""), "a key or a token"),
            (format!("Authorization: Bearer {RANDOM}"), "a key or a token"),
            (format!("postgres://anna:{}@db/rows", "x8Kq2mZ1"), "a password in a URL"),
            (format!("rumormill join rumor{RANDOM}{RANDOM}"), "a ticket"),
            (format!("invitation = \"invite{RANDOM}{RANDOM}\""), "a run's invitation"),
        ] {
            assert_eq!(kind_in(&text), Some(kind), "{text}");
        }
    }

    #[test]
    fn names_hashes_and_placeholders_are_no_secrets() {
        for text in [
            "token = tokenizer.convert_tokens_to_ids(pad)",
            "pad_token = self.gpt2_tokenizer_v2.eos_token_id",
            "token = GPT2TokenizerFast.from_pretrained(name)",
            "token = Sam3TrackerAttention(config)",
            "const token = getAccessTokenFromCache(user)",
            "api_key = os.environ[\"OPENAI_API_KEY\"]",
            "token: hf_your_token_here",
            "from huggingface_hub import hf_hub_download",
            "pip install sk-learn-and-other-long-package-names",
            "postgres://user:password@localhost/db https://me:${TOKEN_1}@host",
            "{\"token\": 19204, \"eos_token\": \"<|reserved_special_token_250|>\"}",
            &format!("rev = \"{HEX}\" --hash=sha256:{HEX}"),
        ] {
            assert_eq!(kind_in(text), None, "{text}");
        }
    }

    #[test]
    fn a_token_is_found_with_its_line_across_pieces_in_binary_files_and_in_utf16() {
        let token = format!("hf_{RANDOM}");
        let lines = PIECE_LEN as usize - 5;
        let long = "\n".repeat(2 * lines) + &token;
        let wide = format!("\u{feff}\n{token}");
        let wide: Vec<u8> = wide.encode_utf16().flat_map(u16::to_le_bytes).collect();
        let pickled = [b"\x80\x04\x00\x8c%", token.as_bytes()].concat();
        for (bytes, line) in [(long.as_bytes(), 2 * lines + 1), (&wide, 2), (&pickled, 1)] {
            assert_eq!(find(bytes, Search::All).unwrap().map(|found| found.line), Some(line));
        }
        assert_eq!(find(token.as_bytes(), Search::OfRumormill).unwrap(), None);
    }
}
