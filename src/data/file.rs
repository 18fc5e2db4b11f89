//! A data file: opened, unpacked, and recognized.
//!
//! This module opens no files itself. The caller passes a function that looks at a path.

use std::io::{self, Cursor, Read, Seek};
use std::path::{Path, PathBuf};

use super::archive;
use super::cells::Columns;
use super::folder::{self, FolderTable, Split};
use super::json::Object;
use super::sheet::{self, Sheet};
use super::{excerpt, listed};
use rumormill_base::progress;

/// The largest file, unpacked, and the most that the files of a folder have together: 4 GiB.
pub(super) const FILE_LEN_MAX: u64 = 4 << 30;

/// A file may be packed this often, as a workbook is in an archive in a download.
const PACKINGS_MAX: usize = 2;

/// The bytes with which a Parquet file begins.
const PARQUET: &[u8] = b"PAR1";

/// A file that is open for reading.
pub trait OpenFile: Read + Seek + Send {}

impl<T: Read + Seek + Send> OpenFile for T {}

/// What is at a path.
pub enum Found {
    /// A folder, with the paths of what is in it.
    Folder(Vec<PathBuf>),
    /// An open file. Only the needed part is loaded, because a model's weights may nearly fill the memory.
    File(Box<dyn OpenFile>),
}

impl Found {
    /// A file of these bytes.
    pub fn bytes(bytes: Vec<u8>) -> Found {
        Found::File(Box::new(Cursor::new(bytes)))
    }
}

/// A function that looks at a path, as `std::fs` would.
pub type Look<'a> = &'a dyn Fn(&Path) -> io::Result<Found>;

/// All bytes of a file.
///
/// # Errors
/// The system's error, or the file has more than 4 GiB.
pub fn read_all(mut file: Box<dyn OpenFile>) -> io::Result<Vec<u8>> {
    // A pipe has no length.
    let len = file.seek(io::SeekFrom::End(0)).and_then(|len| file.rewind().map(|()| len)).ok();
    let mut bytes = Vec::new();
    while len.unwrap_or(bytes.len() as u64) <= FILE_LEN_MAX {
        if file.by_ref().take(1 << 20).read_to_end(&mut bytes)? == 0 {
            return Ok(bytes);
        }
        len.inspect(|len| progress::report("the file", bytes.len(), *len as usize));
    }
    Err(io::Error::other(format!("it has more than {FILE_LEN_MAX} bytes")))
}

/// Says what helps if a file begins as a pointer of Git LFS does.
pub fn lfs_pointer(bytes: &[u8]) -> Option<&'static str> {
    bytes
        .starts_with(b"version https://git-lfs.")
        .then_some("this is only a pointer of Git LFS; fetch the file with `git lfs pull`")
}

/// How a file holds its rows.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FileFormat {
    /// Cells separated by commas, or by what else the file shows.
    Csv,
    /// Cells separated by tabs.
    Tsv,
    /// JSON objects: one per line, or a list of them.
    Jsonl,
    /// Running text.
    Plain,
    /// An Excel workbook.
    Workbook,
    /// Apache Parquet: a file, or a folder of parts.
    Parquet,
    /// `label index:value …`.
    Libsvm,
}

/// The format that a file's name stands for. The suffix of its packing does not count.
pub fn format_of(path: &Path) -> Option<FileFormat> {
    let name = path.file_name()?.to_str()?.to_ascii_lowercase();
    Some(match name.trim_end_matches(".zip").trim_end_matches(".gz").rsplit_once('.')?.1 {
        "csv" | "xlsx" => FileFormat::Csv,
        "tsv" => FileFormat::Tsv,
        "jsonl" | "ndjson" | "json" => FileFormat::Jsonl,
        "txt" => FileFormat::Plain,
        "parquet" => FileFormat::Parquet,
        "libsvm" | "svm" | "svmlight" => FileFormat::Libsvm,
        _ => return None,
    })
}

/// Why a file cannot be opened.
#[derive(Debug, thiserror::Error)]
pub enum FileError {
    /// The system could not read the file.
    #[error("cannot read {}: {source}", path.display())]
    Read {
        /// The file.
        path: PathBuf,
        /// The system's error.
        source: io::Error,
    },
    /// The file does not parse.
    #[error("{}: {problem}", path.display())]
    Parse {
        /// The file.
        path: PathBuf,
        /// The place and the problem.
        problem: String,
    },
}

/// A data file in memory, unpacked.
#[derive(Clone, Debug)]
pub struct DataFile {
    /// What its bytes or its name say of its format.
    pub format: Option<FileFormat>,
    /// Its bytes. A folder of parts has none.
    pub bytes: Vec<u8>,
    /// The files of a folder, each with its path in the folder.
    parts: Vec<(PathBuf, Vec<u8>)>,
    /// The names of the columns in their order, if the folder states them.
    order: Vec<String>,
    /// What people should know of the folder's other files.
    notes: Vec<String>,
}

impl DataFile {
    /// A file whose name says this of its format.
    pub fn new(bytes: Vec<u8>, named: Option<FileFormat>) -> DataFile {
        let mut begin = bytes.iter().filter(|byte| !byte.is_ascii_whitespace());
        let format = match named {
            _ if bytes.starts_with(archive::ZIP) => Some(FileFormat::Workbook),
            _ if bytes.starts_with(PARQUET) && bytes.ends_with(PARQUET) => {
                Some(FileFormat::Parquet)
            }
            None if matches!(
                [begin.next(), begin.next()],
                [Some(b'{'), Some(b'"')] | [Some(b'['), Some(b'{')]
            ) =>
            {
                Some(FileFormat::Jsonl)
            }
            named => named,
        };
        DataFile { format, bytes, parts: Vec::new(), order: Vec::new(), notes: Vec::new() }
    }

    /// Reads a file, or a folder of Parquet files.
    ///
    /// # Errors
    /// It cannot be read or unpacked, or is too long.
    pub fn open(path: &Path, look: Look<'_>) -> Result<DataFile, FileError> {
        let failed = |source| FileError::Read { path: path.into(), source };
        let wrong = |problem: String| FileError::Parse { path: path.into(), problem };
        let Found::File(file) = look(path).map_err(failed)? else {
            return DataFile::of_parts(path, look);
        };
        let (mut bytes, mut format) = (read_all(file).map_err(failed)?, format_of(path));
        for _ in 0..=PACKINGS_MAX {
            let Some((name, inner)) = archive::unpack(&bytes, FILE_LEN_MAX).map_err(wrong)? else {
                return match lfs_pointer(&bytes) {
                    Some(problem) => Err(wrong(problem.into())),
                    None => Ok(DataFile::new(bytes, format)),
                };
            };
            (bytes, format) = (inner, format.or_else(|| format_of(Path::new(&name?))));
        }
        Err(wrong("this is packed several times; unpack it".into()))
    }

    fn of_parts(folder: &Path, look: Look<'_>) -> Result<DataFile, FileError> {
        let wrong = |problem: String| FileError::Parse { path: folder.into(), problem };
        let (mut parts, mut len) = (Vec::new(), 0);
        let FolderTable { files, columns: order, note } =
            folder::table(folder, look).map_err(wrong)?;
        for path in files {
            let failed = |source| FileError::Read { path: path.clone(), source };
            let Found::File(file) = look(&path).map_err(failed)? else { continue };
            let bytes = read_all(file).map_err(failed)?;
            len += bytes.len() as u64;
            if len > FILE_LEN_MAX {
                return Err(wrong(format!(
                    "holds more than {FILE_LEN_MAX} bytes; name some of its files"
                )));
            }
            parts.push((path.strip_prefix(folder).unwrap_or(&path).into(), bytes));
        }
        match parts.is_empty() {
            true => Err(wrong("is a folder without Parquet files; name a file in it".into())),
            false => {
                let (format, notes) = (Some(FileFormat::Parquet), Vec::from_iter(note));
                Ok(DataFile { format, bytes: Vec::new(), parts, order, notes })
            }
        }
    }

    /// Keeps only the training files of a folder that has several splits, and returns the held-out ones: those for validation, or
    /// else those for tests. Anything else stays whole.
    pub fn split_off_held_out(&mut self) -> Option<DataFile> {
        let splits = || self.parts.iter().filter_map(|(path, _)| Split::of(path));
        splits().find(|split| *split == Split::Train)?;
        let held_out = splits().filter(|split| *split != Split::Train).min()?;
        let (train, others): (Vec<_>, Vec<_>) = std::mem::take(&mut self.parts)
            .into_iter()
            .partition(|(path, _)| Split::of(path) == Some(Split::Train));
        let names = listed(others.iter().map(|(path, _)| excerpt(&path.to_string_lossy())));
        let parts = others.into_iter().filter(|(path, _)| Split::of(path) == Some(held_out));
        let held_out = DataFile { parts: parts.collect(), ..self.clone() };
        self.notes.push(format!(
            "these files are other splits than train, so they are not trained on: {names}"
        ));
        self.parts = train;
        Some(held_out)
    }

    /// This file with the text that releases up to 0.8.0 have found in it, if that may be another one.
    pub(super) fn as_released(&self) -> Option<DataFile> {
        if matches!(self.format, Some(FileFormat::Workbook | FileFormat::Parquet)) {
            return None;
        }
        Some(DataFile { bytes: super::released::recoded(&self.bytes)?, ..self.clone() })
    }

    /// The name of a folder's first file, for people.
    pub(super) fn first_part(&self) -> String {
        self.parts.first().map(|(path, _)| excerpt(&path.to_string_lossy())).unwrap_or_default()
    }

    /// Its Parquet files, each with its path in the folder.
    fn parts(&self) -> Vec<(&Path, &[u8])> {
        match &self.parts[..] {
            [] => vec![(Path::new(""), &self.bytes)],
            parts => parts.iter().map(|(path, bytes)| (&**path, &**bytes)).collect(),
        }
    }

    /// Where its table has rows without any value, which all readers leave out: for each, how many
    /// of the `read` rows follow.
    pub fn gaps(&self, columns: &Columns, of_numbers: bool, read: usize) -> Vec<usize> {
        match self.format {
            Some(FileFormat::Plain | FileFormat::Libsvm) => Vec::new(),
            _ => self.sheet(columns, of_numbers).map_or(Vec::new(), |sheet| sheet.gaps(read)),
        }
    }

    /// Its table. In a table `of_numbers`, blanks can separate the cells of a text.
    pub(super) fn sheet(&self, columns: &Columns, of_numbers: bool) -> Result<Sheet<'_>, String> {
        let sheet = self.whole_sheet(columns, of_numbers)?;
        let keeps_first_line = columns.is_literal || columns.header == Some(false);
        Ok(if keeps_first_line { sheet } else { sheet.without_narrow_titles() })
    }

    fn whole_sheet(&self, columns: &Columns, of_numbers: bool) -> Result<Sheet<'_>, String> {
        match self.format {
            #[cfg(not(feature = "tables"))]
            Some(FileFormat::Workbook | FileFormat::Parquet) => Err(archive::ABSENT.into()),
            #[cfg(feature = "tables")]
            Some(FileFormat::Workbook) => {
                sheet::workbook::read(&self.bytes, columns.sheet.as_deref())
            }
            _ if columns.sheet.is_some() => Err("this is no workbook; leave --sheet out".into()),
            #[cfg(feature = "tables")]
            Some(FileFormat::Parquet) => {
                let order = if columns.is_one_table { &[] } else { &self.order[..] };
                let intervals = if of_numbers && !columns.is_literal {
                    sheet::parquet::Intervals::Empty
                } else {
                    sheet::parquet::Intervals::LeftOut
                };
                let has_labels = columns.label.is_some();
                sheet::parquet::read(
                    &self.parts(),
                    order,
                    &self.notes,
                    has_labels,
                    intervals,
                    columns.is_literal,
                )
            }
            Some(FileFormat::Jsonl) => sheet::json::read(&self.bytes),
            format => Sheet::of_text(&self.bytes, format == Some(FileFormat::Tsv), of_numbers),
        }
    }

    /// Passes each of its rows to `take` as a JSON object, with its line, until that returns `false`. Returns what people should
    /// know of the file's encoding.
    pub(super) fn objects(
        &self,
        take: &mut dyn FnMut(Object, usize) -> Result<bool, String>,
    ) -> Result<Option<String>, String> {
        match self.format {
            Some(FileFormat::Jsonl) => sheet::json::objects(&self.bytes, take),
            #[cfg(feature = "tables")]
            Some(FileFormat::Parquet) => {
                let notes = Some(self.notes.join("; ")).filter(|notes| !notes.is_empty());
                sheet::parquet::objects(&self.parts(), take).map(|()| notes)
            }
            #[cfg(not(feature = "tables"))]
            Some(FileFormat::Parquet) => Err(archive::ABSENT.into()),
            _ => Err("conversations are in .jsonl, .json or .parquet files".into()),
        }
    }
}
