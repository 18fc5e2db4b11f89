//! Datasets by name: finds their files, unpacks gzip and chooses the parser.
//!
//! This module opens no files itself. The caller passes a function that looks at a path.

use std::io::{self, BufRead, BufReader, Cursor, Read, Seek};
use std::path::{Path, PathBuf};

use flate2::read::MultiGzDecoder;
use serde::Deserialize;

use super::cells::Columns;
use super::text::{self, TextFormat};
use super::{
    AssembleError, Dataset, ModelInput, Raw, archive, conversation, csv, digits, holdout, idx,
    libsvm,
};
use crate::base::progress;

/// Seed of the built-in task: all nodes draw the same digits.
const DIGITS_SEED: u64 = 1;

/// The name of the built-in task.
pub const DIGITS: &str = "digits";

/// The largest file, unpacked: 4 GiB.
const FILE_LEN_MAX: u64 = 4 << 30;

/// File formats of datasets.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum DataFormat {
    /// A folder of MNIST-style idx files, with or without gzip.
    Idx,
    /// Numbers in columns, the label in the last one.
    Csv,
    /// `label index:value …`.
    Libsvm,
}

crate::base::named!(DataFormat, "data format");

/// A file that is open for reading.
pub trait OpenFile: Read + Seek + Send {}

impl<T: Read + Seek + Send> OpenFile for T {}

/// What is at a path.
pub enum Found {
    /// A folder.
    Folder,
    /// An open file. Only the needed part is loaded, because a model's weights may nearly fill the memory.
    File(Box<dyn OpenFile>),
}

impl Found {
    /// A file of these bytes.
    pub fn bytes(bytes: Vec<u8>) -> Found {
        Found::File(Box::new(Cursor::new(bytes)))
    }
}

/// All bytes of a file. If a file is too large, one byte more than the limit.
///
/// # Errors
/// The system's error.
pub fn read_all(mut file: Box<dyn OpenFile>) -> io::Result<Vec<u8>> {
    // A pipe has no length.
    let len = file.seek(io::SeekFrom::End(0)).and_then(|len| file.rewind().map(|()| len)).ok();
    let mut bytes = Vec::new();
    while read_piece(&mut file, &mut bytes)? {
        len.inspect(|len| progress::report("the file", bytes.len(), *len as usize));
    }
    Ok(bytes)
}

/// Appends the next megabyte, up to one byte more than the limit. Returns whether there was anything.
fn read_piece(reader: &mut impl Read, bytes: &mut Vec<u8>) -> io::Result<bool> {
    let room = FILE_LEN_MAX + 1 - bytes.len() as u64;
    Ok(reader.take(room.min(1 << 20)).read_to_end(bytes)? > 0)
}

/// A function that looks at a path, as `std::fs` would.
pub type Look<'a> = &'a dyn Fn(&Path) -> io::Result<Found>;

/// Where a dataset comes from.
#[derive(Clone, Debug)]
pub struct DataSource {
    /// [`DIGITS`], a folder or a file.
    pub data: String,
    /// Held-out rows, if they are in a file of their own.
    pub test: Option<PathBuf>,
    /// Overrides the suffix.
    pub format: Option<DataFormat>,
    /// What the data are for.
    pub content: Content,
    /// What the user says about the columns.
    pub columns: Columns,
}

/// What the rows of a dataset are for.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Content {
    /// Numbers, each row with a class.
    #[default]
    Classes,
    /// Numbers, each row with a number to predict.
    Targets,
    /// Texts for a language model.
    Texts,
    /// Conversations for a language model ([`conversation`]).
    Conversations {
        /// Whether each must have an answer of the assistant.
        needs_answer: bool,
    },
}

impl Content {
    fn is_text(self) -> bool {
        matches!(self, Content::Texts | Content::Conversations { .. })
    }
}

/// Why a dataset could not be loaded.
#[derive(Debug, thiserror::Error)]
pub enum DataError {
    /// The system could not read the file.
    #[error("cannot read {}: {source}", path.display())]
    Read {
        /// The file.
        path: PathBuf,
        /// The system's error.
        source: io::Error,
    },
    /// A file of the folder is missing.
    #[error(
        "{} has no {stem} (an MNIST-style folder holds train-images-idx3-ubyte, \
         train-labels-idx1-ubyte, t10k-images-idx3-ubyte and t10k-labels-idx1-ubyte, each with or \
         without .gz)", folder.display()
    )]
    Missing {
        /// The folder.
        folder: PathBuf,
        /// The name without `.gz`.
        stem: String,
    },
    /// Held-out rows for data that have their own.
    #[error(
        "{data} has held-out rows of its own, so {} cannot stand in for them; a file of held-out rows goes \
         with a file of rows", test.display()
    )]
    Test {
        /// The data.
        data: String,
        /// The file.
        test: PathBuf,
    },
    /// The file does not parse.
    #[error("{}: {problem}", path.display())]
    Parse {
        /// The file.
        path: PathBuf,
        /// The place and the problem.
        problem: String,
    },
    /// The parts do not make a dataset.
    #[error("{}: {source}", path.display())]
    Assemble {
        /// The file or folder.
        path: PathBuf,
        /// What is wrong.
        source: AssembleError,
    },
}

impl DataSource {
    /// Reads the dataset.
    ///
    /// # Errors
    /// See [`DataError`]; each names the file.
    pub fn load(&self, look: Look<'_>) -> Result<Dataset, DataError> {
        let whole = |data: &str| match &self.test {
            Some(test) => Err(DataError::Test { data: data.into(), test: test.clone() }),
            None => Ok(()),
        };
        if self.data == DIGITS {
            whole("the built-in dataset")?;
            if self.content.is_text() {
                let problem = "the built-in digits are no texts; name a .tsv, .csv, .jsonl or .txt \
                               file with --data";
                return Err(DataError::Parse { path: DIGITS.into(), problem: problem.into() });
            }
            return Ok(digits::dataset(DIGITS_SEED));
        }
        let path = Path::new(&self.data);
        let name = path.file_name().unwrap_or_default().to_string_lossy().into_owned();
        let failed = |source| DataError::Read { path: path.into(), source };
        let found = look(path).map_err(failed)?;
        let (train, test) = match found {
            Found::Folder if self.content.is_text() => {
                let problem = "is a folder; a language model's data are a file".into();
                return Err(DataError::Parse { path: path.into(), problem });
            }
            Found::Folder => {
                whole(&self.data)?;
                let train = idx_pair(path, "train", look)?;
                (train, Some(idx_pair(path, "t10k", look)?))
            }
            Found::File(file) => {
                let train = self.parse_table(path, read_all(file).map_err(failed)?, None)?;
                match &self.test {
                    Some(test) => {
                        let bytes = read(test, look)?;
                        let like =
                            ModelInput { head: &train.head, features: train.values.columns() };
                        let test = self.parse_table(test, bytes, Some(like))?;
                        (train, Some(test))
                    }
                    None if self.content == Content::Texts
                        && text::format_of(path) == Ok(TextFormat::Plain) =>
                    {
                        holdout::end(train)
                    }
                    None => (train, None),
                }
            }
        };
        let dataset = match self.content {
            Content::Targets => Dataset::with_targets(name, train, test),
            _ => Dataset::assemble(name, train, test),
        };
        dataset.map_err(|source| DataError::Assemble { path: path.into(), source })
    }

    /// Reads the rows of a file as they are, before some are held out.
    ///
    /// # Errors
    /// See [`DataError`]; each names the file.
    pub fn load_file(&self, look: Look<'_>) -> Result<Raw, DataError> {
        let path = Path::new(&self.data);
        self.parse_table(path, read(path, look)?, None)
    }

    /// Reads rows for a trained model.
    ///
    /// # Errors
    /// See [`DataError`]; each names the file.
    pub fn load_rows(&self, like: ModelInput<'_>, look: Look<'_>) -> Result<Raw, DataError> {
        let path = Path::new(&self.data);
        self.parse_table(path, read(path, look)?, Some(like))
    }

    /// Parses a file. Held-out rows have the columns of the training rows, `like`, and as many features.
    fn parse_table(
        &self,
        path: &Path,
        bytes: Vec<u8>,
        like: Option<ModelInput<'_>>,
    ) -> Result<Raw, DataError> {
        if self.content.is_text() {
            let bytes = unpack(path, bytes)?;
            let problem = |problem: String| DataError::Parse { path: path.into(), problem };
            let format = text::format_of(path).map_err(problem)?;
            let raw = match self.content {
                Content::Conversations { .. } if format != TextFormat::Jsonl => {
                    return Err(problem("conversations are in .jsonl files".into()));
                }
                Content::Conversations { needs_answer } => {
                    text::conversations(&bytes, needs_answer)
                }
                _ => text::parse(&bytes, format, &self.columns),
            };
            return raw.map_err(|error| problem(error.to_string()));
        }
        if self.format.is_none() && text::format_of(path) == Ok(TextFormat::Jsonl) {
            let problem = "these are texts; name a language model with --weights".into();
            return Err(DataError::Parse { path: path.into(), problem });
        }
        let bytes = unpack(path, bytes)?;
        let format = self.format.or_else(|| format_of(path)).unwrap_or_else(|| looks_like(&bytes));
        let problem = |problem: String| DataError::Parse { path: path.into(), problem };
        match format {
            DataFormat::Csv => {
                let is_tsv = is_tsv(path);
                let raw = match like {
                    None => csv::parse(&bytes, is_tsv, &self.columns),
                    Some(like) => csv::parse_like(&bytes, is_tsv, &self.columns, like),
                };
                raw.map_err(|error| problem(error.to_string()))
            }
            DataFormat::Libsvm => {
                let from_zero = like.is_some_and(|like| like.head.from_zero);
                libsvm::parse_like(&bytes, from_zero).map_err(|error| problem(error.to_string()))
            }
            DataFormat::Idx => Err(problem(
                "idx data is a folder of images and labels; name the folder, not a file".into(),
            )),
        }
    }
}

/// Whether a file holds conversations, by its name and its first object. False if it cannot be read; then loading it says
/// why.
pub fn holds_conversations(path: &Path, look: Look<'_>) -> bool {
    /// Bytes that are read at most.
    const BEGIN: u64 = 1 << 24;
    if text::format_of(path) != Ok(TextFormat::Jsonl) {
        return false;
    }
    let Ok(Found::File(mut file)) = look(path) else { return false };
    let mut magic = [0; 2];
    let is_packed = file.read_exact(&mut magic).is_ok() && magic == [0x1f, 0x8b];
    if file.rewind().is_err() {
        return false;
    }
    let reader: Box<dyn Read> = if is_packed { Box::new(MultiGzDecoder::new(file)) } else { file };
    let mut reader = BufReader::new(reader.take(BEGIN));
    // What may stand before the first object: blanks, a byte order mark, the beginning of a list.
    let is_before = |byte: &u8| byte.is_ascii_whitespace() || b"\xef\xbb\xbf[".contains(byte);
    while reader.fill_buf().is_ok_and(|bytes| bytes.first().is_some_and(is_before)) {
        reader.consume(1);
    }
    let mut objects = serde_json::Deserializer::from_reader(reader).into_iter();
    let Some(Ok(first)) = objects.next() else { return false };
    conversation::is_example(&first, &text::LABEL_NAMES)
}

/// Images and labels of one part of an MNIST-style folder.
fn idx_pair(folder: &Path, part: &str, look: Look<'_>) -> Result<Raw, DataError> {
    let (images, pixels) = find(folder, &format!("{part}-images-idx3-ubyte"), look)?;
    let (labels, classes) = find(folder, &format!("{part}-labels-idx1-ubyte"), look)?;
    let parse = |path: &Path, problem: String| DataError::Parse { path: path.into(), problem };
    let pixels = idx::parse_images(&pixels).map_err(|error| parse(&images, error.to_string()))?;
    let classes = idx::parse_labels(&classes).map_err(|error| parse(&labels, error.to_string()))?;
    if pixels.nrows() != classes.len() {
        let problem = format!("{} labels for {} images", classes.len(), pixels.nrows());
        return Err(parse(&labels, problem));
    }
    Ok(idx::table(pixels, &classes))
}

/// Finds and unpacks the file of that name, with or without `.gz`, and with `-idx` or `.idx` in its name.
fn find(folder: &Path, stem: &str, look: Look<'_>) -> Result<(PathBuf, Vec<u8>), DataError> {
    let dotted = stem.replace("-idx", ".idx");
    for name in [stem.to_owned(), format!("{stem}.gz"), dotted.clone(), format!("{dotted}.gz")] {
        let path = folder.join(name);
        match look(&path) {
            Ok(Found::File(file)) => {
                let bytes = read_all(file)
                    .map_err(|source| DataError::Read { path: path.clone(), source })?;
                let bytes = unpack(&path, bytes)?;
                return Ok((path, bytes));
            }
            Ok(Found::Folder) => {}
            Err(error) if error.kind() == io::ErrorKind::NotFound => {}
            Err(source) => return Err(DataError::Read { path, source }),
        }
    }
    Err(DataError::Missing { folder: folder.into(), stem: stem.into() })
}

/// The suffix of a file's name, without that of its packing, in lower case.
pub(super) fn suffix(path: &Path) -> Option<String> {
    let name = path.file_name()?.to_str()?.to_ascii_lowercase();
    let name = [".gz", ".zip"].iter().find_map(|packed| name.strip_suffix(packed)).unwrap_or(&name);
    name.rsplit_once('.').map(|(_, suffix)| suffix.to_owned())
}

/// Whether a file's name says that tabs separate its cells.
pub fn is_tsv(path: &Path) -> bool {
    suffix(path).as_deref() == Some("tsv")
}

fn format_of(path: &Path) -> Option<DataFormat> {
    match suffix(path)?.as_str() {
        "csv" | "tsv" | "xlsx" => Some(DataFormat::Csv),
        "libsvm" | "svm" | "svmlight" => Some(DataFormat::Libsvm),
        _ => None,
    }
}

/// The format, by the first line of the file: LIBSVM if it is `label index:value …`, otherwise CSV.
fn looks_like(bytes: &[u8]) -> DataFormat {
    let line = bytes.split(|byte| *byte == b'\n').find(|line| !line.trim_ascii().is_empty());
    let line = String::from_utf8_lossy(line.unwrap_or_default()).into_owned();
    let is_entry = |word: &str| {
        word.split_once(':').is_some_and(|(index, value)| {
            index.parse::<u32>().is_ok() && value.parse::<f64>().is_ok()
        })
    };
    match line.split_whitespace().nth(1).is_some_and(is_entry) {
        true => DataFormat::Libsvm,
        false => DataFormat::Csv,
    }
}

fn read(path: &Path, look: Look<'_>) -> Result<Vec<u8>, DataError> {
    let failed = |source| DataError::Read { path: path.into(), source };
    match look(path).map_err(failed)? {
        Found::File(file) => read_all(file).map_err(failed),
        Found::Folder => Err(failed(io::ErrorKind::IsADirectory.into())),
    }
}

/// All bytes of a file, unpacked.
///
/// # Errors
/// It cannot be read, or is too long.
pub fn read_unpacked(path: &Path, look: Look<'_>) -> Result<Vec<u8>, DataError> {
    unpack(path, read(path, look)?)
}

/// The bytes of a file, unpacked if they are gzip or an archive. The file's name does not matter.
fn unpack(path: &Path, bytes: Vec<u8>) -> Result<Vec<u8>, DataError> {
    if bytes.starts_with(archive::MAGIC) {
        let problem = |problem| DataError::Parse { path: path.into(), problem };
        return archive::unpack(&bytes, FILE_LEN_MAX).map_err(problem);
    }
    if bytes.len() as u64 <= FILE_LEN_MAX && !bytes.starts_with(&[0x1f, 0x8b]) {
        return Ok(bytes);
    }
    let mut unpacked = Vec::new();
    let mut decoder = MultiGzDecoder::new(&bytes[..]);
    while read_piece(&mut decoder, &mut unpacked)
        .map_err(|source| DataError::Read { path: path.into(), source })?
    {
        progress::report("the packed file", bytes.len() - decoder.get_ref().len(), bytes.len());
    }
    if unpacked.len() as u64 > FILE_LEN_MAX {
        let problem = format!("holds more than {FILE_LEN_MAX} bytes");
        return Err(DataError::Parse { path: path.into(), problem });
    }
    Ok(unpacked)
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::collections::BTreeMap;
    use std::io::Write;

    fn load(data: &str, files: &[(&str, &[u8])]) -> Result<Dataset, DataError> {
        let files: BTreeMap<&Path, &[u8]> =
            files.iter().map(|(name, bytes)| (Path::new(*name), *bytes)).collect();
        let source = DataSource {
            data: data.into(),
            test: None,
            format: None,
            content: Content::Classes,
            columns: Columns::default(),
        };
        source.load(&|path| match files.get(path) {
            Some(bytes) => Ok(Found::bytes(bytes.to_vec())),
            None if files.keys().any(|file| file.starts_with(path)) => Ok(Found::Folder),
            None => Err(io::ErrorKind::NotFound.into()),
        })
    }

    #[test]
    fn gzip_is_looked_through_and_the_suffix_below_it_counts() {
        let text: String = (0..40).map(|i| format!("{i},{},{}\n", i * 7 % 5, i % 2)).collect();
        let mut encoder = flate2::write::GzEncoder::new(Vec::new(), flate2::Compression::fast());
        encoder.write_all(text.as_bytes()).unwrap();
        let packed = encoder.finish().unwrap();
        let files: [(&str, &[u8]); 2] = [("a.csv", text.as_bytes()), ("b.csv.gz", &packed)];
        let (a, b) = (load("a.csv", &files).unwrap(), load("b.csv.gz", &files).unwrap());
        assert_eq!(a.hash(), b.hash());
        let cut = &packed[..packed.len() / 2];
        let error = load("b.csv.gz", &[("b.csv.gz", cut)]).unwrap_err().to_string();
        assert!(error.contains("b.csv.gz"), "{error}");
    }

    #[test]
    fn a_file_without_a_known_suffix_tells_its_format() {
        let rows = |row: &str| {
            (0..40).map(|index| row.replace('x', &index.to_string())).collect::<String>()
        };
        for text in [rows("1 1:x 2:1\n0 1:x\n"), rows("x 2 a\nx 3 b\n"), rows("x;2,5;a\nx;3,5;b\n")]
        {
            let dataset = load("iris.data", &[("iris.data", text.as_bytes())]).unwrap();
            assert_eq!((dataset.features, dataset.classes), (2, 2), "{text}");
        }
    }

    #[test]
    fn missing_unnamed_and_truncated_files_are_named() {
        let error = |data: &str, files: &[(&str, &[u8])]| {
            load(data, files).map(|_| ()).unwrap_err().to_string()
        };
        let absent = error("absent.csv", &[]);
        assert!(absent.contains("absent.csv"), "{absent}");
        let strange = error("data.bin", &[("data.bin", b"\x01\xff")]);
        assert!(strange.contains("data.bin: line 1 is no text"), "{strange}");
        let empty = error("folder", &[("folder/other", b"")]);
        assert!(empty.contains("train-images-idx3-ubyte"), "{empty}");
    }
}
