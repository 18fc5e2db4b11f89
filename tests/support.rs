//! Starts the binary, waits for its output, and makes small datasets.

use std::cell::RefCell;
use std::io::{BufRead, BufReader, Read, Write};
use std::panic::Location;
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

thread_local! {
    /// Where the present test keeps its models, apart from those of the user and of other tests.
    static DATA_HOME: TempDir = folder();
}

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
    DATA_HOME.with(|home| command.env("XDG_DATA_HOME", home.path()));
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
        let mut child = command.spawn().unwrap_or_else(|error| panic!("{command:?}: {error}"));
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
        let status = Command::new("sh").args(["-c", &format!("kill -{name} {pid}")]).status();
        assert!(status.expect("a shell is installed").success(), "kill -{name} {pid}");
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
        wait_until("its output ends", || self.readers.iter().all(JoinHandle::is_finished));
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
        // The cause of a failure is often in the log of another process than the one that was
        // asked.
        if let (true, Ok(state)) = (std::thread::panicking(), self.log.state.lock()) {
            eprintln!("The last lines of process {}:\n{}\n", self.child.id(), tail(&state.lines));
        }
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

/// Prices that are nearly linear in three columns. The mean of the first gradient by the bias is almost zero.
pub(crate) fn write_houses(home: &Home) {
    let row = |index: u32| {
        let [area, rooms, year, noise] =
            [221, 7, 121, 41].map(|modulus| index * 7919 % 10_007 % modulus);
        format!(
            "{area},{rooms},{year},{}\n",
            2500 * area + 8000 * rooms + 600 * year + 1000 * noise
        )
    };
    std::fs::write(
        home.path("houses.csv"),
        format!("area,rooms,year,price\n{}", String::from_iter((0..800).map(row))),
    )
    .unwrap();
}

/// Writes `board.csv`. Its classes are the colors of a chessboard with four squares.
pub(crate) fn write_board(home: &Home) {
    let row = |row| format!("{},{},{}\n", row % 20, row / 20, (row % 20 < 10) == (row < 200));
    let table = "x,y,label\n".to_owned() + &String::from_iter((0..400).map(row));
    std::fs::write(home.path("board.csv"), table).unwrap();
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

/// Notes whether a claim about real nodes has held this time. It never fails the test.
///
/// Such a claim depends on timing or on random keys, as every tight bound on learning does.
/// `.ci/release rates` judges how often it holds, for each test and each turn of a loop.
#[track_caller]
pub(crate) fn usually(holds: bool) {
    let Some(path) = std::env::var_os("RUMORMILL_RATES") else { return };
    thread_local!(static CALLS: RefCell<Vec<&'static Location<'static>>> = RefCell::default());
    let place = Location::caller();
    let case = CALLS.with_borrow_mut(|calls| {
        calls.push(place);
        calls.iter().filter(|earlier| **earlier == place).count()
    });
    let (verdict, test) = (if holds { "holds" } else { "missed" }, std::thread::current());
    let line = format!("{verdict} {} at {place}, case {case}\n", test.name().unwrap_or_default());
    let mut file = std::fs::File::options().create(true).append(true).open(path).unwrap();
    file.write_all(line.as_bytes()).unwrap();
}

/// Fails unless the run of this summary has clearly lowered its loss. Any timing allows that much.
#[track_caller]
pub(crate) fn assert_learned(summary: &Value) {
    let loss = &summary["loss"];
    assert!(number(&loss["mean"]) < 0.98 * number(&loss["before"]), "{summary}");
}

/// Runs a Python program in a folder, and returns what it prints.
pub(crate) fn python(program: &str, folder: &Path) -> String {
    let ended = run_command(without_settings("python3").args(["-c", program]).current_dir(folder));
    assert_eq!(ended.code, 0, "{}", ended.stderr);
    ended.stdout
}

/// Runs a Python file of the project in an empty folder. Its first argument is the binary.
pub(crate) fn python_file(path: &str, args: &[&str]) {
    let home = Home::empty();
    let mut command = home.command_of("python3");
    command.arg(Path::new(env!("CARGO_MANIFEST_DIR")).join("..").join(path));
    command.arg(env!("CARGO_BIN_EXE_rumormill")).args(args).env("HF_HUB_OFFLINE", "1");
    let ended = run_command(&mut command);
    assert_eq!(ended.code, 0, "{}", ended.stderr);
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
        // A run on the noisy table can fail by chance.
        let tables = [
            ("noisy.csv", noisy),
            ("clean.csv", clusters(300, 500)),
            ("other.csv", clusters(200, 0)),
        ];
        for (name, rows) in tables {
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

/// Checks the bytes in a summary of `local`, which the protocol and the sockets count separately.
/// Frames have more bytes than gradients, and the transport adds its own.
pub(crate) fn assert_real_bytes(summary: &serde_json::Value) {
    let wire = &summary["wire"];
    let in_frames = number(&wire["application_bytes_per_gradient"]);
    let on_sockets = number(&wire["transport_bytes_per_gradient"]);
    assert!(1.0 < in_frames && in_frames < on_sockets, "{wire}");
}
