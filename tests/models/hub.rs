//! Tests `--weights hub:…` against a server that stands in for the hub.

use std::io::{BufRead, BufReader, Write};
use std::net::TcpListener;
use std::sync::{Arc, Mutex};

use crate::support::{Ended, Home, run_command};

const COMMIT: &str = "0123456789abcdef0123456789abcdef01234567";
const OPTIONAL: &str = "tokenizer_config.json";

/// How the server fails.
#[derive(Clone, Copy)]
enum Fault {
    Status(u16),
    /// It hides the model, as from a token without access.
    Hidden,
    /// It asks to wait for a second.
    RateLimit,
    /// The answer ends before its stated length.
    Cut,
    /// The connection stays open, and no answer comes.
    Silence,
}

/// The hub with one small model, and a user who has not downloaded it yet.
struct Hub {
    home: Home,
    address: String,
    /// The paths that were asked for.
    asked: Arc<Mutex<Vec<String>>>,
}

impl Hub {
    /// The first requests for `file` get these faults.
    fn new(file: &'static str, faults: &[Fault]) -> Hub {
        let (home, listener) = (Home::new(), TcpListener::bind("127.0.0.1:0").unwrap());
        super::language::prepared(&home.path(""), 1);
        let address = format!("http://{}", listener.local_addr().unwrap());
        let hub = Hub { home, address, asked: Arc::default() };
        let (folder, asked, mut faults) =
            (hub.home.path("model-1"), hub.asked.clone(), faults.to_vec());
        std::thread::spawn(move || {
            let mut silent = Vec::new();
            for mut stream in listener.incoming().flatten() {
                let lines = BufReader::new(&stream).lines().map_while(Result::ok);
                let head: Vec<String> = lines.take_while(|line| !line.is_empty()).collect();
                let Some(path) = head.first().and_then(|line| line.split(' ').nth(1)) else {
                    continue;
                };
                asked.lock().unwrap().push(path.to_owned());
                let name = path.rsplit('/').next().unwrap();
                let body = std::fs::read(folder.join(name)).unwrap_or_default();
                let is_head = head[0].starts_with("HEAD");
                // Of a file that is there, the download fails, and not the question for its size.
                let may_fail = name == file && (!is_head || body.is_empty());
                let fault = may_fail.then(|| faults.pop()).flatten();
                let cause = match fault {
                    Some(Fault::RateLimit | Fault::Status(429)) => "retry-after: 1\r\n",
                    Some(Fault::Hidden) => "x-error-code: RepoNotFound\r\n",
                    _ => "",
                };
                let (status, sent) = match fault {
                    Some(Fault::Status(status)) => (status, body.len()),
                    Some(Fault::RateLimit) => (429, body.len()),
                    Some(Fault::Hidden) => (404, body.len()),
                    Some(Fault::Cut) => (200, body.len() / 2),
                    Some(Fault::Silence) => {
                        silent.push(stream);
                        continue;
                    }
                    None if head.iter().any(|line| line.ends_with("Bearer stale")) => (401, 0),
                    None if body.is_empty() => (404, 0),
                    None => (200, if is_head { 0 } else { body.len() }),
                };
                let fields = format!(
                    "{cause}etag: \"1\"\r\nx-repo-commit: {COMMIT}\r\ncontent-length: {}\r\nconnection: close",
                    body.len()
                );
                let head = format!("HTTP/1.1 {status} -\r\n{fields}\r\n\r\n");
                let _ = stream.write_all(&[head.as_bytes(), &body[..sent]].concat());
            }
        });
        hub
    }

    /// Makes a run on the model at this revision.
    fn init(&self, revision: &str, variables: &[(&str, &str)], code: i32) -> Ended {
        self.asked.lock().unwrap().clear();
        for file in ["run.toml", "run.key"] {
            let _ = std::fs::remove_file(self.home.path(file));
        }
        let line =
            format!("init --members 1 --data reviews.tsv --tokens 16 --weights hub:a/b{revision}");
        let mut command = self.home.command(&line);
        for (name, _) in
            std::env::vars_os().filter(|(name, _)| name.to_string_lossy().starts_with("HF_"))
        {
            command.env_remove(name);
        }
        command.env("HF_ENDPOINT", &self.address).env("HF_HOME", self.home.path("hf"));
        let ended =
            run_command(command.env("NO_PROXY", "127.0.0.1").envs(variables.iter().copied()));
        assert_eq!(ended.code, code, "{ended:#?}");
        ended
    }

    fn asked(&self) -> Vec<String> {
        self.asked.lock().unwrap().clone()
    }
}

#[test]
#[ignore = "processes: takes long"]
fn all_files_are_of_one_commit_and_are_asked_for_once() {
    let hub = Hub::new("", &[]);
    let offline = hub.init("@refs/pr/1", &[("HF_HUB_OFFLINE", "1")], 1);
    assert!(offline.stderr.contains("HF_HUB_OFFLINE") && hub.asked().is_empty(), "{offline:#?}");
    hub.init("@refs/pr/1", &[], 0);
    let asked = hub.asked();
    assert_eq!(asked[0], "/a/b/resolve/refs%2Fpr%2F1/config.json");
    assert!(asked[1..].iter().all(|path| path.contains(COMMIT)), "{asked:?}");
    for revision in ["refs/pr/1", COMMIT] {
        hub.init(&format!("@{revision}"), &[], 0);
        assert_eq!(hub.asked(), [""; 0]);
    }
}

#[test]
#[ignore = "longer: takes a few seconds"]
fn a_file_that_fails_is_not_taken_as_absent() {
    let hub = Hub::new(OPTIONAL, &[Fault::Status(503), Fault::Status(429), Fault::Status(503)]);
    assert!(hub.init("", &[], 1).stderr.contains(OPTIONAL));
    hub.init("", &[], 0);
    assert!(hub.asked()[0].ends_with(OPTIONAL), "{:?}", hub.asked());
}

#[test]
#[ignore = "longer: takes a few seconds"]
fn a_public_model_arrives_despite_a_stale_token_and_a_rate_limit() {
    let hub = Hub::new(OPTIONAL, &[Fault::RateLimit]);
    let home = hub.home.path("");
    let variables =
        [("HF_TOKEN", "stale"), ("HF_HOME", "~/cached"), ("HOME", home.to_str().unwrap())];
    let said = hub.init("", &variables, 0).stderr;
    assert!(said.contains("not accept your token") && said.contains("wait for 1 s"), "{said}");
    assert!(hub.home.path("cached/hub").exists() && !hub.home.path("~").exists());
}

#[test]
#[ignore = "processes: depends on the clock"]
fn a_download_that_breaks_off_or_stalls_is_repeated() {
    let hub = Hub::new("model.safetensors", &[Fault::Cut, Fault::Silence]);
    hub.init("", &[("HF_HUB_DOWNLOAD_TIMEOUT", "5")], 0);
    let folders = [format!("hf/hub/models--a--b/snapshots/{COMMIT}"), "model-1".into()];
    let [cached, served] = folders
        .map(|folder| std::fs::read(hub.home.path(&folder).join("model.safetensors")).unwrap());
    assert!(cached == served);
}

#[test]
#[ignore = "longer: takes a few seconds"]
fn a_private_model_arrives_once_access_is_granted() {
    let hub = Hub::new("config.json", &[Fault::Hidden]);
    let revision = format!("@{COMMIT}");
    assert!(hub.init(&revision, &[], 1).stderr.contains("needs a valid token"));
    hub.init(&revision, &[], 0);
}
