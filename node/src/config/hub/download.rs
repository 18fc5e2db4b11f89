//! Downloads from the hub, into the cache of `huggingface_hub` and by its environment variables.
//!
//! All files of a model are those of one commit. The cache also remembers which files the model lacks.
//!
//! `hf-hub` makes the requests. Its own cache is not used: that would keep the page of an error as a
//! file, and its first request has no timeout.

use std::io::Write;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use hf_hub::{HFClient, HFError, HFRepository, RepoTypeModel};
use libp2p::futures::StreamExt;
use tokio::runtime::Runtime;

use super::name::Name;
use crate::config::busy::busy;
use crate::storage::file::{write_atomically, write_atomically_with};

/// Models that talk have a template and marks for the end of an answer. Others lack these files.
const OPTIONAL: [&str; 5] = [
    "tokenizer_config.json",
    "chat_template.jinja",
    rumormill_language::TOOL_TEMPLATE_FILE,
    "special_tokens_map.json",
    "generation_config.json",
];

/// How long the hub may be silent, unless `HF_HUB_DOWNLOAD_TIMEOUT` says otherwise.
const SILENCE_S: u64 = 20;

/// Maximum number of times that a file is asked for.
const ATTEMPTS_MAX: u32 = 3;

/// The hub counts requests in windows of five minutes. So the waits between all attempts outlast one.
const RATE_WAIT: Duration = Duration::from_secs(155);

/// `hf-hub` would look for a token if it got none. It sends none that is no valid header.
const NO_TOKEN: &str = "\n";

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
    // The caller may be a task, within which no other runtime can wait.
    let snapshot = || Hub::new(&home, model, folder)?.snapshot(revision);
    let snapshot = std::thread::scope(|scope| scope.spawn(snapshot).join());
    snapshot.unwrap_or_else(|panic| std::panic::resume_unwind(panic)).with_context(|| {
        format!("cannot download {model} at {revision} from the hub; check the name, try again later, or name a local folder")
    })
}

/// A model on the hub, and its folder in the cache.
struct Hub {
    runtime: Runtime,
    /// The model with the user's token, if there is one, and without. The first one is asked.
    repositories: Vec<HFRepository<RepoTypeModel>>,
    folder: PathBuf,
}

impl Hub {
    fn new(home: &Path, model: &str, folder: PathBuf) -> Result<Hub> {
        let stored = || {
            std::fs::read_to_string(path_variable("HF_TOKEN_PATH").unwrap_or(home.join("token")))
                .ok()
        };
        let token = if is_set("HF_HUB_DISABLE_IMPLICIT_TOKEN") {
            None
        } else {
            variable("HF_TOKEN").or_else(stored)
        };
        let silence = Duration::from_secs(
            variable("HF_HUB_DOWNLOAD_TIMEOUT")
                .and_then(|text| text.parse::<u32>().ok())
                .map_or(SILENCE_S, u64::from),
        );
        let client =
            reqwest::Client::builder().connect_timeout(silence).read_timeout(silence).build()?;
        let (owner, name) = hf_hub::split_id(model);
        let repository = |token: &str| {
            let hub = HFClient::builder().client(client.clone()).token(token).retry_max_attempts(0);
            Ok(hub.build()?.model(owner, name))
        };
        let tokens = token.as_deref().map(str::trim).into_iter().chain([NO_TOKEN]);
        Ok(Hub {
            runtime: tokio::runtime::Builder::new_current_thread().enable_all().build()?,
            repositories: tokens.map(repository).collect::<Result<_>>()?,
            folder,
        })
    }

    /// The folder with all files of a revision.
    fn snapshot(&mut self, revision: &str) -> Result<PathBuf> {
        let commit = self.commit(revision)?;
        self.needed(&commit, "config.json")?;
        self.needed(&commit, "tokenizer.json")?;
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
            for shard in shards(&std::fs::read(index)?)? {
                self.needed(&commit, &shard)?;
            }
        }
        Ok(folder)
    }

    fn needed(&mut self, commit: &str, name: &str) -> Result<PathBuf> {
        self.file(commit, name)?.with_context(|| format!("it has no {name}"))
    }

    /// The commit of a revision. Once the cache knows it, it stays, so that the weights of a run do.
    fn commit(&mut self, revision: &str) -> Result<String> {
        let is_commit =
            |text: &String| text.len() == 40 && text.bytes().all(|byte| byte.is_ascii_hexdigit());
        let note = self.folder.join("refs").join(revision);
        let noted = std::fs::read_to_string(&note).ok().map(|text| text.trim().to_owned());
        if let Some(commit) =
            [Some(revision.to_owned()), noted].into_iter().flatten().find(is_commit)
        {
            return Ok(commit);
        }
        let commit = self.retried(|runtime, repository| {
            let request = repository.get_file_metadata().filepath("config.json").revision(revision);
            Ok(runtime.block_on(request.send())?.commit_hash)
        })?;
        let commit = commit
            .filter(is_commit)
            .context("the hub has no such model, or names no commit of it")?;
        create_parent(&note)?;
        write_atomically(&note, &commit)?;
        Ok(commit)
    }

    /// Asks the hub, and again after failures that may pass. `None` if the model lacks the file.
    fn retried<T>(
        &mut self,
        ask: impl Fn(&Runtime, &HFRepository<RepoTypeModel>) -> Result<T>,
    ) -> Result<Option<T>> {
        ensure!(!is_set("HF_HUB_OFFLINE"), "HF_HUB_OFFLINE is set, and the cache lacks it");
        let mut attempts = 0;
        loop {
            attempts += 1;
            let error = match ask(&self.runtime, &self.repositories[0]) {
                Ok(answer) => return Ok(Some(answer)),
                Err(error) => error,
            };
            match error.downcast_ref() {
                // A token without access gets 404, too. Its code names the model or the revision.
                Some(HFError::EntryNotFound { context: Some(answer), .. })
                    if answer.error_code.as_deref().is_none_or(|code| code == "EntryNotFound") =>
                {
                    return Ok(None);
                }
                // An expired token is refused for public models, too.
                Some(HFError::AuthRequired { .. }) if self.repositories.len() > 1 => {
                    say!(
                        "note: the hub does not accept your token, so the download goes on without it"
                    );
                    self.repositories.remove(0);
                    attempts -= 1;
                }
                Some(
                    HFError::EntryNotFound { .. }
                    | HFError::AuthRequired { .. }
                    | HFError::Forbidden { .. },
                ) => {
                    bail!(
                        "there is no such model or revision, or it needs a valid token in HF_TOKEN"
                    )
                }
                Some(HFError::RateLimited { .. }) if attempts == ATTEMPTS_MAX => {
                    bail!("the hub limits its requests; a token in HF_TOKEN raises the limit")
                }
                Some(HFError::RateLimited { retry_after, .. }) => {
                    let wait = retry_after.map_or(RATE_WAIT, |asked| asked.min(2 * RATE_WAIT));
                    say!(
                        "the hub limits its requests, so the download must wait for {} s",
                        wait.as_secs()
                    );
                    std::thread::sleep(wait);
                }
                _ if attempts == ATTEMPTS_MAX => return Err(error),
                _ => std::thread::sleep(Duration::from_millis(500 << attempts)),
            }
        }
    }

    /// Where the cache has a file. `None` if the model lacks it.
    fn file(&mut self, commit: &str, name: &str) -> Result<Option<PathBuf>> {
        let [path, absent] =
            ["snapshots", ".no_exist"].map(|kind| self.folder.join(kind).join(commit).join(name));
        if !path.exists() && !absent.exists() {
            let download =
                |runtime: &_, repository: &_| download(runtime, repository, commit, name, &path);
            let found = busy("downloading the model", || self.retried(download));
            if found.context(name.to_owned())?.is_none() {
                create_parent(&absent)?;
                write_atomically(&absent, "")?;
            }
        }
        Ok(Some(path).filter(|path| path.exists()))
    }
}

/// Writes a file of a commit to its `path`.
fn download(
    runtime: &Runtime,
    repository: &HFRepository<RepoTypeModel>,
    commit: &str,
    name: &str,
    path: &Path,
) -> Result<()> {
    let request = repository.download_file_stream().filename(name).revision(commit);
    let (total, mut pieces) = runtime.block_on(request.send())?;
    create_parent(path)?;
    write_atomically_with(path, |file| {
        let mut done = 0;
        while let Some(piece) = runtime.block_on(pieces.next()).transpose()? {
            file.write_all(&piece)?;
            done += piece.len();
            rumormill::base::progress::report(
                "a file",
                done,
                done.max(total.unwrap_or(0) as usize),
            );
        }
        Ok(())
    })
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
