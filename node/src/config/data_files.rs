//! How a node reads its data, and maybe the data files, packed into one file that other nodes can download.

use std::path::{Path, PathBuf};

use anyhow::{Context, Result, bail, ensure};
use rumormill::base::codec;
use rumormill::data::extract::Extracts;
use rumormill::data::file::Look;
use rumormill::data::source::DIGITS;

use crate::config::inputs::Inputs;
use crate::storage::file::write_atomically;

/// Maximum length of all files together, in bytes. They are held in memory on their way.
pub const DATA_LEN_MAX: usize = 512 << 20;

/// The names under which a friend stores extracts.
const TRAIN_EXTRACT: &str = "train-extract.json.gz";
const TEST_EXTRACT: &str = "test-extract.json.gz";

/// A file: its name without folders, and its bytes.
type DataFile = (String, Vec<u8>);

/// The settings that say how the files are read.
const READING: [&str; 5] = ["format", "text_column", "label_column", "header", "missing"];

/// Later settings. Older programs do not know them, so they follow the others only as far as they have values.
const LATER: [&str; 5] = ["decimal", "sheet", "trust_columns", "missing_values", "spellings"];

/// Maximum length of a file that has only settings, in bytes.
pub const SETTINGS_LEN_MAX: u64 = 1 << 16;

/// Whether the data are a folder, the files of the rows, the file of held-out rows, the settings of [`READING`], and the
/// columns that are left out. Without files, these are only settings.
type PackedFiles = (bool, Vec<DataFile>, Option<DataFile>, [String; 5], Vec<String>);

fn read(path: &Path) -> Result<DataFile> {
    let name = path.file_name().context("no file name")?.to_string_lossy().into_owned();
    let bytes = std::fs::read(path).with_context(|| format!("cannot read {}", path.display()))?;
    Ok((name, bytes))
}

/// The part of a folder that a run reads: Parquet files, or MNIST-style ones. Others stay at home.
fn data_files(folder: &Path, look: Look<'_>) -> Result<Vec<PathBuf>> {
    let parts = rumormill::data::folder::table(folder, look).unwrap_or_default().files;
    ensure!(
        parts.iter().all(|part| part.parent() == Some(folder)),
        "--with-data: {} has partitions, which are not sent; pass it on in another way",
        folder.display()
    );
    if !parts.is_empty() {
        return Ok(parts);
    }
    let entries =
        std::fs::read_dir(folder).with_context(|| format!("cannot read {}", folder.display()))?;
    let mut files: Vec<PathBuf> = entries.flatten().map(|entry| entry.path()).collect();
    files.retain(|path| {
        let name = path.file_name().unwrap_or_default().to_string_lossy().into_owned();
        let name = name.strip_suffix(".gz").unwrap_or(&name);
        path.is_file() && name.ends_with("-ubyte")
    });
    files.sort();
    Ok(files)
}

/// Puts the data files of a node into one file, or their `extracts` if there are any. Returns
/// `None` if the data are built in.
///
/// # Errors
/// A file cannot be read, or they are too long together.
pub fn pack(
    inputs: &Inputs,
    extracts: Option<Extracts>,
    look: Look<'_>,
) -> Result<Option<Vec<u8>>> {
    if inputs.data == DIGITS {
        return Ok(None);
    }
    let data = Path::new(&inputs.data);
    if let Some(Extracts { train, test }) = extracts {
        check_size((train.len() + test.as_ref().map_or(0, Vec::len)) as u64)?;
        tracing::info!("friends get only the columns of {} that are trained on", inputs.data);
        let test = test.map(|bytes| (TEST_EXTRACT.into(), bytes));
        return pack_files(inputs, false, vec![(TRAIN_EXTRACT.into(), train)], test).map(Some);
    }
    let is_folder = data.is_dir();
    let files = if is_folder { data_files(data, look)? } else { vec![data.to_owned()] };
    let test = inputs.test.as_ref().map(PathBuf::from);
    let sizes = files.iter().chain(&test).filter_map(|path| path.metadata().ok());
    check_size(sizes.map(|file| file.len()).sum())?;
    let files = files.iter().map(|path| read(path)).collect::<Result<Vec<DataFile>>>()?;
    let test = test.map(|path| read(&path)).transpose()?;
    pack_files(inputs, is_folder, files, test).map(Some)
}

fn check_size(bytes: u64) -> Result<()> {
    ensure!(
        bytes <= DATA_LEN_MAX as u64 - (1 << 20),
        "--with-data: the data have {} MiB, but at most {} MiB are sent; pass them on some other way",
        bytes >> 20,
        (DATA_LEN_MAX >> 20) - 1
    );
    Ok(())
}

/// Packs how the data files are read, for friends who have the files. Returns `None` if there is nothing to say.
///
/// # Errors
/// The settings cannot be written.
pub fn pack_settings(inputs: &Inputs) -> Result<Option<Vec<u8>>> {
    let packed = pack_files(inputs, false, vec![], None)?;
    let says_nothing = packed == pack_files(&Inputs::default(), false, vec![], None)?;
    Ok((!says_nothing).then_some(packed))
}

fn pack_files(
    inputs: &Inputs,
    is_folder: bool,
    files: Vec<DataFile>,
    test: Option<DataFile>,
) -> Result<Vec<u8>> {
    let table = toml::Table::try_from(inputs)?;
    let setting = |key: &str| -> String {
        table.get(key).and_then(toml::Value::as_str).unwrap_or_default().into()
    };
    let packed: PackedFiles =
        (is_folder, files, test, READING.map(setting), inputs.ignore_columns.clone());
    Ok(match LATER.map(setting) {
        later if later[2..].iter().any(|value| !value.is_empty()) => {
            codec::encode(&(packed, later))
        }
        [decimal, sheet, ..] if !sheet.is_empty() => codec::encode(&(packed, decimal, sheet)),
        [decimal, ..] if !decimal.is_empty() => codec::encode(&(packed, decimal)),
        _ => codec::encode(&packed),
    })
}

/// The files, if this number of the [`LATER`] settings follows them.
fn decode<const COUNT: usize>(bytes: &[u8]) -> Option<(PackedFiles, Vec<String>)> {
    let (packed, later) = codec::decode::<(_, [String; COUNT]), DATA_LEN_MAX>(bytes).ok()?;
    Some((packed, later.into()))
}

/// Takes the settings of another node, saves its files in a new folder, and sets where they are. Returns whether there were
/// files.
///
/// Their contents are compared with the run's hash when they are loaded.
///
/// # Errors
/// These are no data files, or they cannot be written.
pub fn unpack(bytes: &[u8], folder: &Path, inputs: &mut Inputs) -> Result<bool> {
    let (packed, later) = decode::<5>(bytes)
        .or_else(|| decode::<2>(bytes))
        .or_else(|| decode::<1>(bytes))
        .or_else(|| Some((codec::decode::<_, DATA_LEN_MAX>(bytes).ok()?, Vec::new())))
        .context("these are no data files")?;
    let (is_folder, files, test, reading, ignore_columns) = packed;
    let write = |(name, bytes): &DataFile| -> Result<String> {
        let is_plain = Path::new(name).file_name().is_some_and(|plain| plain == name.as_str());
        ensure!(is_plain && name.len() < 256, "'{name}' is no plain file name");
        let path = folder.join(name);
        write_atomically(&path, bytes)?;
        Ok(path.to_string_lossy().into_owned())
    };
    let mut table = toml::Table::try_from(&*inputs)?;
    table.extend(READING.map(String::from).into_iter().zip(reading.map(toml::Value::String)));
    table.extend(
        LATER
            .into_iter()
            .zip(later)
            .filter(|(_, value)| !value.is_empty())
            .map(|(key, value)| (key.into(), value.into())),
    );
    let read = table.try_into().context("this program does not know how to read these files")?;
    *inputs = Inputs { ignore_columns, ..read };
    if files.is_empty() {
        return Ok(false);
    }
    crate::system::create_private_folder(folder).with_context(|| folder.display().to_string())?;
    let paths = files.iter().map(write).collect::<Result<Vec<String>>>()?;
    inputs.data = match paths.first() {
        Some(_) if is_folder => folder.to_string_lossy().into_owned(),
        Some(path) if paths.len() == 1 => path.clone(),
        _ => bail!("there are several data files in it"),
    };
    inputs.test = test.as_ref().map(write).transpose()?;
    Ok(true)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::look::look;
    use rumormill::data::kind::DecimalMark;
    use rumormill::data::source::DataFormat;

    #[test]
    fn only_the_runs_files_travel_and_they_stay_in_their_folder() {
        let folder = tempfile::tempdir().unwrap();
        let home = folder.path().join("mnist");
        std::fs::create_dir(&home).unwrap();
        for name in ["train-images-idx3-ubyte.gz", "t10k-labels-idx1-ubyte", "diary.txt"] {
            std::fs::write(home.join(name), name).unwrap();
        }
        let data = home.to_string_lossy().into_owned();
        let ours = Inputs { data, format: Some(DataFormat::Idx), ..Inputs::default() };
        let bytes = pack(&ours, None, &look).unwrap().expect("own data");
        let mut theirs = Inputs::default();
        let friend = folder.path().join("friend");
        unpack(&bytes, &friend, &mut theirs).unwrap();
        assert_eq!((Path::new(&theirs.data), theirs.format), (&*friend, Some(DataFormat::Idx)));
        let mut names: Vec<_> =
            std::fs::read_dir(&friend).unwrap().map(|entry| entry.unwrap().file_name()).collect();
        names.sort();
        assert_eq!(names, ["t10k-labels-idx1-ubyte", "train-images-idx3-ubyte.gz"]);
        for name in ["../escaped", "/tmp/escaped", "..", ""] {
            let evil: PackedFiles =
                (false, vec![(name.into(), vec![1])], None, Default::default(), vec![]);
            assert!(unpack(&codec::encode(&evil), &friend, &mut theirs).is_err(), "{name}");
        }
        assert!(unpack(b"garbage", &friend, &mut theirs).is_err());
        assert_eq!(pack(&Inputs::default(), None, &look).unwrap(), None);
    }

    #[test]
    fn friends_with_the_file_read_it_in_the_same_way() {
        let columns = Inputs { label_column: Some("kind".into()), ..Inputs::default() };
        let comma = Inputs { decimal: Some(DecimalMark::Comma), ..columns.clone() };
        let settled = Inputs {
            trust_columns: Some("x,y".into()),
            missing_values: Some("-1".into()),
            spellings: Some("keep".parse().unwrap()),
            ..columns.clone()
        };
        for ours in [columns, comma, settled] {
            let bytes = pack_settings(&ours).unwrap().expect("a column is named");
            let mut theirs = Inputs { data: "own.csv".into(), ..Inputs::default() };
            assert!(!unpack(&bytes, Path::new("unused"), &mut theirs).unwrap());
            assert_eq!(theirs, Inputs { data: "own.csv".into(), ..ours });
        }
        assert_eq!(pack_settings(&Inputs::default()).unwrap(), None);
    }
}
