//! Downloads from the hub, into the cache of `huggingface_hub` and by its environment variables.
//!
//! All files of a model are those of one commit. Only the answer 404 means that a model lacks a file. The cache remembers that, too.

use std::cell::RefCell;
use std::io::{Read, Write};
use std::path::{Path, PathBuf};
use std::sync::mpsc::{SyncSender, sync_channel};
use std::time::Duration;

use anyhow::{Context, Result, anyhow, bail, ensure};
use ureq::tls::{PemItem, RootCerts, TlsConfig, parse_pem};

use super::name::Name;
use crate::config::busy::busy;
use crate::storage::file::{write_atomically, write_atomically_with};

/// Models that talk have a template and marks for the end of an answer. Others lack these files.
const OPTIONAL: [&str; 4] = [
    "tokenizer_config.json",
    "chat_template.jinja",
    "special_tokens_map.json",
    "generation_config.json",
];

/// How long the hub may be silent, unless `HF_HUB_DOWNLOAD_TIMEOUT` says otherwise.
const SILENCE_S: u64 = 20;

/// Maximum number of times that a file is asked for.
const ATTEMPTS_MAX: u32 = 3;

/// The longest wait that a rate limit may ask for. The hub counts requests in windows of five minutes.
const RATE_WAIT_MAX_S: u64 = 360;

type Answer = ureq::http::Response<ureq::Body>;

/// An answer that has no file.
#[derive(Debug, thiserror::Error)]
#[error("the hub has answered {status}")]
struct Refusal {
    status: u16,
    /// The seconds for which it asks to wait.
    wait_s: Option<u64>,
}

/// The answer, if it has a file.
fn granted(answer: Answer) -> Result<Answer> {
    if answer.status().is_success() {
        return Ok(answer);
    }
    let header = |name: &str| answer.headers().get(name)?.to_str().ok();
    // Such as `"resolvers";r=0;t=55`.
    let of_window =
        || header("ratelimit")?.split(';').find_map(|part| part.trim().strip_prefix("t="));
    let wait_s = of_window().or(header("retry-after")).and_then(|text| text.trim().parse().ok());
    Err(Refusal { status: answer.status().as_u16(), wait_s }.into())
}

fn variable(name: &str) -> Option<String> {
    std::env::var(name).ok().filter(|value| !value.is_empty())
}

/// A variable that names a path. It may begin with `~`.
fn path_variable(name: &str) -> Option<PathBuf> {
    let path = PathBuf::from(variable(name)?);
    let at_home = || Some(std::env::home_dir()?.join(path.strip_prefix("~").ok()?));
    at_home().or(Some(path))
}

fn is_set(name: &str) -> bool {
    variable(name)
        .is_some_and(|value| ["1", "ON", "YES", "TRUE"].contains(&value.to_uppercase().as_str()))
}

/// The folder of a model. Downloads what the cache lacks.
pub(super) fn fetch(name: &Name) -> Result<PathBuf> {
    let Name { model, revision } = name;
    let cache =
        path_variable("XDG_CACHE_HOME").or_else(|| Some(std::env::home_dir()?.join(".cache")));
    let home = path_variable("HF_HOME").or_else(|| Some(cache?.join("huggingface")));
    let home = home.context("the hub's cache has no place; set HF_HOME")?;
    let folder = path_variable("HF_HUB_CACHE")
        .unwrap_or(home.join("hub"))
        .join(format!("models--{}", model.replace('/', "--")));
    Hub::new(&home, model, folder)?.snapshot(revision).with_context(|| {
        format!("cannot download {model} at {revision} from the hub; check the name, try again later, or name a local folder")
    })
}

/// A model on the hub, and its folder in the cache.
struct Hub {
    agent: ureq::Agent,
    /// Where its files are, before the revision.
    address: String,
    /// It is dropped if the hub refuses it.
    token: RefCell<Option<String>>,
    silence: Duration,
    folder: PathBuf,
}

impl Hub {
    fn new(home: &Path, model: &str, folder: PathBuf) -> Result<Hub> {
        let stored = || {
            std::fs::read_to_string(path_variable("HF_TOKEN_PATH").unwrap_or(home.join("token")))
                .ok()
        };
        let token = variable("HF_TOKEN")
            .or_else(stored)
            .filter(|_| !is_set("HF_HUB_DISABLE_IMPLICIT_TOKEN"));
        let token = RefCell::new(token.map(|token| format!("Bearer {}", token.trim())));
        let silence = Duration::from_secs(
            variable("HF_HUB_DOWNLOAD_TIMEOUT")
                .and_then(|text| text.parse::<u32>().ok())
                .map_or(SILENCE_S, u64::from),
        );
        let mut tls = TlsConfig::builder();
        if let Some(path) = variable("SSL_CERT_FILE") {
            let pem = std::fs::read(&path)
                .with_context(|| format!("cannot read {path}, which SSL_CERT_FILE names"))?;
            let roots = parse_pem(&pem).filter_map(|item| {
                if let Ok(PemItem::Certificate(root)) = item { Some(root) } else { None }
            });
            tls = tls.root_certs(RootCerts::new_with_certs(&Vec::from_iter(roots)));
        }
        // The token goes to the hub, and not to the servers to which it redirects.
        let config = ureq::Agent::config_builder()
            .tls_config(tls.build())
            .http_status_as_error(false)
            .redirect_auth_headers(ureq::config::RedirectAuthHeaders::SameHost)
            .timeout_connect(Some(silence));
        let endpoint = variable("HF_ENDPOINT").unwrap_or_else(|| "https://huggingface.co".into());
        Ok(Hub {
            agent: config.build().into(),
            address: format!("{}/{model}/resolve", endpoint.trim_end_matches('/')),
            token,
            silence,
            folder,
        })
    }

    /// The folder with all files of a revision.
    fn snapshot(&self, revision: &str) -> Result<PathBuf> {
        let commit = self.commit(revision)?;
        let needed =
            |file: &str| self.file(&commit, file)?.with_context(|| format!("it has no {file}"));
        needed("config.json")?;
        needed("tokenizer.json")?;
        for file in OPTIONAL {
            // Another program may have filled the cache, and need not have asked for these.
            if !is_set("HF_HUB_OFFLINE") {
                self.file(&commit, file)?;
            }
        }
        let folder = self.folder.join("snapshots").join(&commit);
        // A large model is split into shards. The index names them.
        const INDEX: &str = "model.safetensors.index.json";
        if folder.join(INDEX).exists() || self.file(&commit, "model.safetensors")?.is_none() {
            let index = self.file(&commit, INDEX)?.context("it has no model.safetensors")?;
            shards(&std::fs::read(index)?)?.iter().try_for_each(|shard| needed(shard).map(drop))?;
        }
        Ok(folder)
    }

    /// The commit of a revision. Once the cache knows it, it stays, so that the weights of a run do.
    fn commit(&self, revision: &str) -> Result<String> {
        let is_commit =
            |text: &String| text.len() == 40 && text.bytes().all(|byte| byte.is_ascii_hexdigit());
        let note = self.folder.join("refs").join(revision);
        let noted = std::fs::read_to_string(&note).ok().map(|text| text.trim().to_owned());
        if let Some(commit) =
            [Some(revision.to_owned()), noted].into_iter().flatten().find(is_commit)
        {
            return Ok(commit);
        }
        let commit = self.retried(|| {
            let request = self.agent.head(format!(
                "{}/{}/config.json",
                self.address,
                revision.replace('/', "%2F")
            ));
            let answer = self
                .with_token(request)
                .config()
                .timeout_global(Some(self.silence))
                .build()
                .call()?;
            Ok(granted(answer)?
                .headers()
                .get("x-repo-commit")
                .and_then(|commit| commit.to_str().ok())
                .map(str::to_owned))
        })?;
        let commit = commit
            .filter(is_commit)
            .context("the hub has no such model, or names no commit of it")?;
        create_parent(&note)?;
        write_atomically(&note, &commit)?;
        Ok(commit)
    }

    fn with_token<B>(&self, request: ureq::RequestBuilder<B>) -> ureq::RequestBuilder<B> {
        let token = self.token.borrow();
        token.iter().fold(request, |request, token| request.header("authorization", token))
    }

    /// Asks the hub, and again after failures that may pass. The answer 404 is `None`.
    fn retried<T>(&self, ask: impl Fn() -> Result<Option<T>>) -> Result<Option<T>> {
        ensure!(!is_set("HF_HUB_OFFLINE"), "HF_HUB_OFFLINE is set, and the cache lacks it");
        let mut attempts = 0;
        loop {
            attempts += 1;
            let error = match ask() {
                Ok(answer) => return Ok(answer),
                Err(error) => error,
            };
            match error.downcast_ref() {
                Some(Refusal { status: 404, .. }) => return Ok(None),
                // An expired token is refused for public models, too.
                Some(Refusal { status: 401, .. }) if self.token.take().is_some() => {
                    say!(
                        "note: the hub does not accept your token, so the download goes on without it"
                    );
                    attempts -= 1;
                }
                Some(Refusal { status: 401 | 403, .. }) => {
                    bail!("there is no such model, or it needs a valid token in HF_TOKEN")
                }
                Some(&Refusal { status: 429, wait_s: Some(wait_s @ ..=RATE_WAIT_MAX_S) })
                    if attempts < ATTEMPTS_MAX =>
                {
                    say!("the hub limits its requests, and asks to wait for {wait_s} s");
                    std::thread::sleep(Duration::from_secs(wait_s + 1));
                }
                Some(Refusal { status: 429, .. }) if attempts == ATTEMPTS_MAX => {
                    bail!("the hub limits its requests; a token in HF_TOKEN raises the limit")
                }
                _ if attempts == ATTEMPTS_MAX => return Err(error),
                _ => std::thread::sleep(Duration::from_millis(500 << attempts)),
            }
        }
    }

    /// Where the cache has a file. `None` if the model lacks it.
    fn file(&self, commit: &str, name: &str) -> Result<Option<PathBuf>> {
        let [path, absent] =
            ["snapshots", ".no_exist"].map(|kind| self.folder.join(kind).join(commit).join(name));
        if !path.exists() && !absent.exists() {
            create_parent(&path)?;
            let address = format!("{}/{commit}/{name}", self.address);
            if busy("downloading the model", || {
                self.retried(|| self.download(&address, &path).map(Some))
            })
            .context(name.to_owned())?
            .is_none()
            {
                create_parent(&absent)?;
                write_atomically(&absent, "")?;
            }
        }
        Ok(Some(path).filter(|path| path.exists()))
    }

    /// The client can limit only the time of a whole download. So another thread reads, and this one limits each silence.
    fn download(&self, address: &str, path: &Path) -> Result<()> {
        let (request, (sender, pieces)) =
            (self.with_token(self.agent.get(address)), sync_channel(16));
        std::thread::spawn(move || {
            read(request, &sender).map_err(|error| sender.send(Err(error)).is_ok())
        });
        let next = || {
            pieces
                .recv_timeout(self.silence)
                .map_err(|_| anyhow!("the hub has been silent for {} s", self.silence.as_secs()))?
        };
        let (mut piece, total) = next()?;
        write_atomically_with(path, |file| {
            let mut done = 0;
            while !piece.is_empty() {
                file.write_all(&piece)?;
                done += piece.len();
                rumormill::base::progress::report("a file", done, total.max(done));
                piece = next()?.0;
            }
            Ok(())
        })
    }
}

/// Sends the pieces of an answer, each with the length of the whole. An empty one is the last.
fn read(
    request: ureq::RequestBuilder<ureq::typestate::WithoutBody>,
    sender: &SyncSender<Result<(Vec<u8>, usize)>>,
) -> Result<()> {
    let body = granted(request.call()?)?.into_body();
    let (total, mut body) = (body.content_length().unwrap_or(0) as usize, body.into_reader());
    loop {
        let mut piece = vec![0; 1 << 16];
        let len = body.read(&mut piece)?;
        piece.truncate(len);
        if sender.send(Ok((piece, total))).is_err() || len == 0 {
            return Ok(());
        }
    }
}

fn create_parent(path: &Path) -> Result<()> {
    let folder = path.parent().unwrap_or(path);
    std::fs::create_dir_all(folder).with_context(|| format!("cannot make {}", folder.display()))
}

/// The files that an index of shards names, each once.
///
/// # Errors
/// It is no index, or a name leads out of its folder.
fn shards(index: &[u8]) -> Result<std::collections::BTreeSet<String>> {
    let index: serde_json::Value = serde_json::from_slice(index)?;
    let Some(map) = index["weight_map"].as_object() else {
        bail!("model.safetensors.index.json has no weight_map");
    };
    let names = map.values().map(|name| match name.as_str() {
        Some(name) if name.ends_with(".safetensors") && !name.contains(['/', '\\']) => {
            Ok(name.to_owned())
        }
        _ => bail!("model.safetensors.index.json names {name}, which is not a file in its folder"),
    });
    names.collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn shards_are_files_beside_their_index() {
        let index = |file: &str| format!(r#"{{"weight_map":{{"a":"{file}","b":"{file}"}}}}"#);
        let names = shards(index("model-1.safetensors").as_bytes()).unwrap();
        assert_eq!(names.into_iter().collect::<Vec<_>>(), ["model-1.safetensors"]);
        for wrong in ["../x.safetensors", "x.bin", ""] {
            assert!(shards(index(wrong).as_bytes()).is_err(), "{wrong}");
        }
        assert!(shards(b"{}").is_err() && shards(b"[").is_err());
    }
}
