//! The Python package, as part of this program. So a script's Python needs no installation, and never has another version.

use std::io;
use std::path::Path;

macro_rules! files {
    ($($name:literal),*) => {
        [$(($name, include_str!(concat!("../../python/src/rumormill/", $name)))),*]
    };
}

/// The files that Python reads at its start, without the package, and their names there.
const STARTUP: [(&str, &str); 2] =
    [("_hook_optimizers.py", "sitecustomize.py"), ("_mirror.py", "_rumormill_mirror.py")];

const FILES: &[(&str, &str)] = &files![
    "__init__.py",
    "_backup.py",
    "_columns.py",
    "_command.py",
    "_copies.py",
    "_device.py",
    "_discover.py",
    "_fixed.py",
    "_form.py",
    "_fragments.py",
    "_generators.py",
    "_group.py",
    "_held_out.py",
    "_hook_optimizers.py",
    "_launched.py",
    "_leads.py",
    "_length.py",
    "_link.py",
    "_looks.py",
    "_member.py",
    "_minimize.py",
    "_mirror.py",
    "_model.py",
    "_notes.py",
    "_numpy.py",
    "_observe.py",
    "_orthogonal.py",
    "_privacy.py",
    "_pruning.py",
    "_rate_search.py",
    "_recovery.py",
    "_round.py",
    "_rows.py",
    "_server.py",
    "_steps.py",
    "_study.py",
    "_system.py",
    "_tensors.py",
    "_together.py",
    "_torch.py",
    "_training.py",
    "_trainings.py",
    "_trial.py",
    "_watch.py",
    "_weights.py",
    "_worker.py",
    "_writes.py"
];

/// Writes a new folder for `PYTHONPATH`.
pub(super) fn write(folder: &Path) -> io::Result<()> {
    let package = folder.join("rumormill");
    std::fs::create_dir_all(&package)?;
    FILES.iter().try_for_each(|(name, text)| std::fs::write(package.join(name), text))?;
    STARTUP
        .iter()
        .try_for_each(|(own, name)| std::fs::copy(package.join(own), folder.join(name)).map(drop))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn all_modules_of_the_package_are_included() {
        let source = Path::new(env!("CARGO_MANIFEST_DIR")).join("python/src/rumormill");
        for entry in source.read_dir().unwrap() {
            let name = entry.unwrap().file_name().into_string().unwrap();
            let is_included = FILES.iter().any(|(included, _)| *included == name);
            assert!(is_included || !name.ends_with(".py"), "{name}");
        }
    }
}
