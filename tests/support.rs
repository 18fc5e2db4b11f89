//! Starts the binary, waits for its output, and makes small datasets.

use std::io::{BufRead, BufReader, Read, Write};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::sync::{Arc, Condvar, Mutex};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use rumormill::base::sample::KeyedRng;
use serde_json::Value;
use tempfile::TempDir;

/// The longest time that a step may take before the test fails. An idle machine needs much less.
pub(crate) const PATIENCE: Duration = Duration::from_secs(120);

/// The binary, without the settings in the caller's environment.
pub(crate) fn rumormill() -> Command {
    without_settings(env!("CARGO_BIN_EXE_rumormill"))
}

fn without_settings(program: &str) -> Command {
    let mut command = Command::new(program);
    for (name, _) in std::env::vars_os() {
        if name.to_string_lossy().starts_with("RUMORMILL_") {
            command.env_remove(name);
        }
    }
    // Otherwise the models of tests would replace those of the user.
    command.env("XDG_DATA_HOME", env!("CARGO_TARGET_TMPDIR"));
    // No test may contact the public network.
    command.env(
        "RUMORMILL_BOOTSTRAP",
        "/ip4/127.0.0.1/tcp/1/p2p/12D3KooWGzxzKZYveHXtpG6AsrUJBcWxHBFS2HsEoGTxrMLvKXtf",
    );
    command.stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::piped());
    command
}

/// An empty folder that is deleted after the test.
pub(crate) fn folder() -> TempDir {
    tempfile::Builder::new().prefix("rumormill-test-").tempdir().expect("a temporary folder")
}

/// A file or folder of the reference data.
pub(crate) fn shared(path: &str) -> PathBuf {
    let root =
        std::env::var_os("RUMORMILL_SHARED").expect("RUMORMILL_SHARED names the reference data");
    Path::new(&root).join(path)
}

/// Waits until a condition holds.
pub(crate) fn wait_until(what: &str, holds: impl Fn() -> bool) {
    let deadline = Instant::now() + PATIENCE;
    while !holds() {
        assert!(Instant::now() < deadline, "waited in vain until {what}");
        std::thread::sleep(Duration::from_millis(5));
    }
}

/// The result of a command that has ended.
#[derive(Debug)]
pub(crate) struct Ended {
    /// The exit code, or -1 if a signal ended the command.
    pub(crate) code: i32,
    pub(crate) stdout: String,
    pub(crate) stderr: String,
}

impl Ended {
    /// Parses the last line of stdout.
    pub(crate) fn last_json(&self) -> Value {
        let last = self.stdout.lines().last().unwrap_or_default();
        serde_json::from_str(last).unwrap_or_else(|error| panic!("no JSON ({error}): {self:#?}"))
    }

    /// Parses stdout, which must be one JSON object.
    pub(crate) fn json(&self) -> Value {
        assert_eq!(self.stdout.lines().count(), 1, "one line on stdout: {self:#?}");
        let value: Value = serde_json::from_str(&self.stdout)
            .unwrap_or_else(|error| panic!("stdout is no JSON ({error}): {self:#?}"));
        assert!(value.is_object(), "{value}");
        value
    }
}

/// Runs a command to its end.
pub(crate) fn run<S: AsRef<str>>(args: &[S]) -> Ended {
    run_command(rumormill().args(args.iter().map(AsRef::as_ref)))
}

/// Runs a command to its end. The caller has set its environment.
pub(crate) fn run_command(command: &mut Command) -> Ended {
    Running::start(command).end()
}

/// A started command. Tests can wait for lines on its stderr.
pub(crate) struct Running {
    child: Child,
    log: Arc<Log>,
    stdout: Arc<Mutex<Vec<u8>>>,
    readers: Vec<JoinHandle<()>>,
}

#[derive(Default)]
struct Log {
    state: Mutex<LogState>,
    changed: Condvar,
}

#[derive(Default)]
struct LogState {
    lines: Vec<String>,
    ended: bool,
}

impl Running {
    pub(crate) fn start(command: &mut Command) -> Running {
        let mut child = command.spawn().expect("the binary starts");
        let log = Arc::new(Log::default());
        let (stdout, stderr) = (child.stdout.take(), child.stderr.take());
        let printed = Arc::new(Mutex::new(Vec::new()));
        let print = Arc::clone(&printed);
        let out = std::thread::spawn(move || {
            let (mut stdout, mut bytes) = (stdout.expect("piped"), [0; 4096]);
            while let Ok(len @ 1..) = stdout.read(&mut bytes) {
                print.lock().unwrap().extend_from_slice(&bytes[..len]);
            }
        });
        let writer = Arc::clone(&log);
        let err = std::thread::spawn(move || {
            let mut reader = BufReader::new(stderr.expect("piped"));
            let mut line = Vec::new();
            while reader.read_until(b'\n', &mut line).is_ok_and(|len| len > 0) {
                let text = String::from_utf8_lossy(&line).trim_end_matches('\n').to_owned();
                line.clear();
                // Whether work takes long enough for such a line depends on the machine's load.
                if text.ends_with(" s so far…") {
                    continue;
                }
                writer.state.lock().unwrap().lines.push(text);
                writer.changed.notify_all();
            }
            writer.state.lock().unwrap().ended = true;
            writer.changed.notify_all();
        });
        Running { child, log, stdout: printed, readers: vec![out, err] }
    }

    pub(crate) fn stdout(&self) -> String {
        String::from_utf8_lossy(&self.stdout.lock().unwrap()).into_owned()
    }

    /// Waits for the first line on stdout.
    pub(crate) fn first_line(&self) -> String {
        wait_until("a line is on stdout", || self.stdout().contains('\n'));
        self.stdout().lines().next().expect("just found").to_owned()
    }

    /// Everything on stderr so far.
    pub(crate) fn log(&self) -> String {
        self.log.state.lock().unwrap().lines.join("\n")
    }

    /// Whether a line on stderr contains `text` so far.
    pub(crate) fn said(&self, text: &str) -> bool {
        self.log.state.lock().unwrap().lines.iter().any(|line| line.contains(text))
    }

    /// Whether the command is still running.
    pub(crate) fn runs(&self) -> bool {
        !self.log.state.lock().unwrap().ended
    }

    /// Waits for a line on stderr that contains `text`, and returns it.
    pub(crate) fn wait_for(&self, text: &str) -> String {
        let deadline = Instant::now() + PATIENCE;
        let mut state = self.log.state.lock().unwrap();
        loop {
            if let Some(line) = state.lines.iter().find(|line| line.contains(text)) {
                return line.clone();
            }
            let left = deadline.saturating_duration_since(Instant::now());
            let over = state.ended || left.is_zero();
            assert!(!over, "never said '{text}' (ended: {}):\n{}", state.ended, tail(&state.lines));
            state = self.log.changed.wait_timeout(state, left).unwrap().0;
        }
    }

    /// Sends a signal by its name, such as INT or KILL.
    pub(crate) fn signal(&self, name: &str) {
        let pid = self.child.id().to_string();
        let status = Command::new("kill").args([&format!("-{name}"), &pid]).status();
        assert!(status.expect("kill is installed").success(), "kill -{name} {pid}");
    }

    /// Waits until the command ends.
    pub(crate) fn end(mut self) -> Ended {
        let deadline = Instant::now() + PATIENCE;
        let status = loop {
            if let Some(status) = self.child.try_wait().expect("a child can be waited for") {
                break status;
            }
            if Instant::now() > deadline {
                let lines = self.log.state.lock().unwrap().lines.clone();
                panic!("still running after {} s:\n{}", PATIENCE.as_secs(), tail(&lines));
            }
            std::thread::sleep(Duration::from_millis(5));
        };
        self.readers.drain(..).for_each(|reader| reader.join().unwrap());
        let stdout = self.stdout();
        let mut stderr = self.log();
        if !stderr.is_empty() {
            stderr.push('\n');
        }
        Ended { code: status.code().unwrap_or(-1), stdout, stderr }
    }
}

impl Drop for Running {
    fn drop(&mut self) {
        // The command may have ended already. Then it cannot be killed again.
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

fn tail(lines: &[String]) -> String {
    lines[lines.len().saturating_sub(40)..].join("\n")
}

/// A row of a table: features, and whether it belongs to the second of two classes.
pub(crate) type Row = ([f64; 6], bool);

/// Rows of two clusters that overlap slightly. All features differ between the clusters, some more than others.
///
/// The rows come from an endless fixed table, beginning with row `first`.
pub(crate) fn clusters(rows: usize, first: usize) -> Vec<Row> {
    const CENTER: [f64; 6] = [1.0, -0.7, 0.5, 0.3, -0.2, 0.1];
    // Fractional parts of multiples of √2, √3, …. They are spread evenly and never repeat.
    let noise = |i: usize, k: usize| {
        let root = [2.0, 3.0, 5.0, 6.0, 7.0, 10.0_f64][k].sqrt();
        3.0 * ((i as f64 * root).fract() - 0.5)
    };
    (first..first + rows)
        .map(|i| {
            let second = i % 2 == 1;
            let sign = if second { 1.0 } else { -1.0 };
            (std::array::from_fn(|k| sign * CENTER[k] + noise(i, k)), second)
        })
        .collect()
}

/// Rows as CSV with a header and the label in the last column.
pub(crate) fn csv(rows: &[Row]) -> String {
    let mut text = "a,b,c,d,e,f,kind\n".to_owned();
    for (features, second) in rows {
        features.iter().for_each(|value| text += &format!("{value:.4},"));
        text += if *second { "second\n" } else { "first\n" };
    }
    text
}

/// Rows in LIBSVM's format.
pub(crate) fn libsvm(rows: &[Row]) -> String {
    let mut text = String::new();
    for (features, second) in rows {
        text += if *second { "+1" } else { "-1" };
        (1..).zip(features).for_each(|(index, value)| text += &format!(" {index}:{value:.4}"));
        text.push('\n');
    }
    text
}

/// Writes an MNIST-style folder, gzipped if `gz` is set. In images of 4 × 4 pixels, label `l` has two bright pixels.
pub(crate) fn write_idx_folder(folder: &Path, gz: bool) {
    for (part, rows) in [("train", 400_usize), ("t10k", 200)] {
        let mut images = idx_header(0x0803, &[rows, 4, 4]);
        let mut labels = idx_header(0x0801, &[rows]);
        for row in 0..rows {
            let label = row % 8;
            let pixel = |p: usize| if p / 2 == label { 200 } else { (row * 31 + p * 17) % 60 };
            images.extend((0..16).map(|p| pixel(p) as u8));
            labels.push(label as u8);
        }
        for (name, bytes) in [("images-idx3-ubyte", images), ("labels-idx1-ubyte", labels)] {
            let name = format!("{part}-{name}");
            if gz {
                std::fs::write(folder.join(name + ".gz"), gzip(&bytes)).unwrap();
            } else {
                std::fs::write(folder.join(name), bytes).unwrap();
            }
        }
    }
}

/// The header of an idx file.
pub(crate) fn idx_header(magic: u32, dimensions: &[usize]) -> Vec<u8> {
    let mut bytes = magic.to_be_bytes().to_vec();
    for &extent in dimensions {
        bytes.extend((extent as u32).to_be_bytes());
    }
    bytes
}

/// Compresses bytes in the gzip format.
pub(crate) fn gzip(bytes: &[u8]) -> Vec<u8> {
    let mut encoder = flate2::write::GzEncoder::new(Vec::new(), flate2::Compression::fast());
    encoder.write_all(bytes).unwrap();
    encoder.finish().unwrap()
}

/// A path as an argument.
pub(crate) fn text(path: &Path) -> &str {
    path.to_str().expect("temporary paths are text")
}

/// Says that the present test is left out, because the machine lacks what it `needs`. The line is shown although the test passes.
/// `tests/run` repeats such lines at its end, and `.ci/run` fails on them.
pub(crate) fn skip(needs: &str) {
    let test = std::thread::current().name().unwrap_or_default().to_owned();
    let line = format!("skipped: {test} needs {needs}\n");
    std::io::stderr().write_all(line.as_bytes()).unwrap();
}

/// Whether Python has these packages, separated by commas. Without them, the test is [skipped](skip).
pub(crate) fn has_python(packages: &str) -> bool {
    let program =
        "import importlib.util as util, sys; sys.exit(not all(map(util.find_spec, sys.argv[1:])))";
    let output = Command::new("python3").args(["-c", program]).args(packages.split(", ")).output();
    let has_all = output.is_ok_and(|output| output.status.success());
    if !has_all {
        skip(&format!("Python with {packages}, which tests/run installs"));
    }
    has_all
}

/// Runs a Python program in a folder, and returns what it prints.
pub(crate) fn python(program: &str, folder: &Path) -> String {
    let output = Command::new("python3").args(["-c", program]).current_dir(folder).output();
    let output = output.expect("python3 is installed");
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    String::from_utf8(output.stdout).expect("Python prints text")
}

/// Runs a Python file of the project in an empty folder. Its first argument is the binary.
pub(crate) fn python_file(path: &str, args: &[&str]) {
    let (folder, mut command) = (folder(), Command::new("python3"));
    command.arg(Path::new(env!("CARGO_MANIFEST_DIR")).join("..").join(path));
    command.arg(env!("CARGO_BIN_EXE_rumormill")).args(args).env("HF_HUB_OFFLINE", "1");
    let output = command.current_dir(folder.path()).env("XDG_DATA_HOME", folder.path()).output();
    let output = output.expect("python3 is installed");
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
}

/// A folder with the user's tables and models.
pub(crate) struct Home(TempDir);

impl Home {
    pub(crate) fn empty() -> Home {
        Home(folder())
    }

    pub(crate) fn new() -> Home {
        let home = Home::empty();
        let (mut noisy, mut rng) = (clusters(200, 0), KeyedRng::from_seed("labels", 1, 0));
        noisy.iter_mut().for_each(|(_, class)| *class ^= rng.index(3) == 0);
        for (name, rows) in [("noisy.csv", noisy), ("clean.csv", clusters(300, 500))] {
            std::fs::write(home.0.path().join(name), csv(&rows)).unwrap();
        }
        home
    }

    pub(crate) fn path(&self, name: &str) -> PathBuf {
        self.0.path().join(name)
    }

    pub(crate) fn command(&self, line: &str) -> Command {
        let mut command = self.command_of(env!("CARGO_BIN_EXE_rumormill"));
        command.args(line.split(' '));
        command
    }

    /// A program that runs in this folder.
    pub(crate) fn command_of(&self, program: &str) -> Command {
        let mut command = without_settings(program);
        command.current_dir(self.0.path()).env("XDG_DATA_HOME", self.0.path());
        command
    }

    pub(crate) fn run(&self, line: &str, code: i32) -> Ended {
        let ended = run_command(&mut self.command(line));
        assert_eq!(ended.code, code, "{line}: {ended:#?}");
        ended
    }
}

/// The number in a JSON value. A missing one fails the test, whereas `None` would compare as less than any number.
pub(crate) fn number(value: &Value) -> f64 {
    value.as_f64().unwrap_or_else(|| panic!("{value} is no number"))
}
