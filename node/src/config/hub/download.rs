//! Downloads from the hub, into the cache of `huggingface_hub` and by its environment variables.
//!
//! All files of a model are those of one commit. Only the answer 404 means that a model lacks a file. The cache remembers that, too.

use std::io::{Read, Write};
use std::path::{Path, PathBuf};
use std::sync::mpsc::{SyncSender, sync_channel};
use std::time::Duration;

use anyhow::{Context, Result, anyhow, bail, ensure};
use ureq::tls::{PemItem, RootCerts, TlsConfig, parse_pem};

use super::Name;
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

fn variable(name: &str) -> Option<String> {
    std::env::var(name).ok().filter(|value| !value.is_empty())
}

/// The folder of a model. Downloads what the cache lacks.
pub(super) fn fetch(name: &Name) -> Result<PathBuf> {
    let Name { model, revision } = name;
    let cache = variable("XDG_CACHE_HOME")
        .map(PathBuf::from)
        .or_else(|| Some(std::env::home_dir()?.join(".cache")));
    let home = variable("HF_HOME").map(PathBuf::from).or_else(|| Some(cache?.join("huggingface")));
    let home = home.context("the hub's cache has no place; set HF_HOME")?;
    let folder = variable("HF_HUB_CACHE")
        .map_or(home.join("hub"), PathBuf::from)
        .join(format!("models--{}", model.replace('/', "--")));
    Hub::new(&home, model, folder)?.snapshot(revision).with_context(|| {
        format!("cannot download {model} at {revision} from the hub; check the connection and the name, or name a local folder")
    })
}

/// A model on the hub, and its folder in the cache.
struct Hub {
    agent: ureq::Agent,
    /// Where its files are, before the revision.
    address: String,
    token: Option<String>,
    silence: Duration,
    folder: PathBuf,
}

impl Hub {
    fn new(home: &Path, model: &str, folder: PathBuf) -> Result<Hub> {
        let stored = || {
            std::fs::read_to_string(
                variable("HF_TOKEN_PATH").map_or(home.join("token"), PathBuf::from),
            )
            .ok()
        };
        let token =
            variable("HF_TOKEN").or_else(stored).map(|token| format!("Bearer {}", token.trim()));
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
            if !is_offline() {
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
        let commit = retried(|| {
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
            Ok(answer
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
        self.token.iter().fold(request, |request, token| request.header("authorization", token))
    }

    /// Where the cache has a file. `None` if the model lacks it.
    fn file(&self, commit: &str, name: &str) -> Result<Option<PathBuf>> {
        let [path, absent] =
            ["snapshots", ".no_exist"].map(|kind| self.folder.join(kind).join(commit).join(name));
        if !path.exists() && !absent.exists() {
            create_parent(&path)?;
            let address = format!("{}/{commit}/{name}", self.address);
            if busy("downloading the model", || {
                retried(|| self.download(&address, &path).map(Some))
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
    let body = request.call()?.into_body();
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

fn is_offline() -> bool {
    variable("HF_HUB_OFFLINE")
        .is_some_and(|value| ["1", "ON", "YES", "TRUE"].contains(&value.to_uppercase().as_str()))
}

/// Asks the hub, and again after failures that may pass. The answer 404 is `None`.
fn retried<T>(ask: impl Fn() -> Result<Option<T>>) -> Result<Option<T>> {
    ensure!(!is_offline(), "HF_HUB_OFFLINE is set, and the cache lacks it");
    let mut attempts = 0;
    loop {
        attempts += 1;
        let error = match ask() {
            Ok(answer) => return Ok(answer),
            Err(error) => error,
        };
        match error.downcast_ref() {
            Some(ureq::Error::StatusCode(404)) => return Ok(None),
            Some(ureq::Error::StatusCode(401 | 403)) => {
                bail!("there is no such model, or it needs a token in HF_TOKEN")
            }
            _ if attempts == ATTEMPTS_MAX => return Err(error),
            _ => std::thread::sleep(Duration::from_millis(500 << attempts)),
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
