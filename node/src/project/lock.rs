//! What a friend takes from a lock file or a list of pinned versions.
//!
//! A locked package comes from its locked index, with its hash. PyTorch is the exception: its build must fit the friend's device. So
//! its version counts, but not the creator's build, and not the libraries that only this build needs.

use std::collections::{BTreeMap, BTreeSet};

use toml::Table;

use super::packages::{text, value};

/// The packages that have a build for each kind of device.
const PYTORCH: [&str; 3] = ["torch", "torchvision", "torchaudio"];

/// The libraries that PyTorch's builds bring along, without a suffix such as `-cu12`.
const DEVICE_LIBRARIES: [&str; 24] = [
    "cuda-bindings",
    "cuda-pathfinder",
    "cuda-toolkit",
    "nvidia-cublas",
    "nvidia-cuda-cccl",
    "nvidia-cuda-cupti",
    "nvidia-cuda-nvrtc",
    "nvidia-cuda-runtime",
    "nvidia-cudnn",
    "nvidia-cufft",
    "nvidia-cufile",
    "nvidia-curand",
    "nvidia-cusolver",
    "nvidia-cusparse",
    "nvidia-cusparselt",
    "nvidia-nccl",
    "nvidia-nvjitlink",
    "nvidia-nvshmem",
    "nvidia-nvtx",
    "pytorch-triton",
    "pytorch-triton-rocm",
    "pytorch-triton-xpu",
    "triton",
    "triton-rocm",
];

/// The indexes from which PyTorch is the official one.
const OFFICIAL_INDEXES: [&str; 2] = ["https://pypi.org/", PYTORCH_INDEX];
const PYTORCH_INDEX: &str = "https://download.pytorch.org/";

fn is_device_library(name: &str) -> bool {
    let stem = name.trim_end_matches(|sign: char| sign.is_ascii_digit());
    DEVICE_LIBRARIES.contains(&stem.strip_suffix("-cu").unwrap_or(name))
}

/// The name of the package in a line of a requirements file, as indexes write it.
fn name_in(line: &str) -> String {
    let is_in_name = |sign: &char| sign.is_ascii_alphanumeric() || "-_.".contains(*sign);
    let name: String = line.trim_start().chars().take_while(is_in_name).collect();
    name.to_ascii_lowercase().replace(['_', '.'], "-")
}

/// The lines of a requirements file. One that ends with a backslash goes on.
pub(super) fn lines(requirements: &str) -> Vec<String> {
    requirements.replace("\r\n", "\n").replace("\\\n", " ").lines().map(String::from).collect()
}

/// A requirement of PyTorch without its build, and so without that build's hashes.
fn without_build(line: &str) -> String {
    let line = line.split(" --hash").next().unwrap_or(line).trim_end();
    match line.split_once('+') {
        Some((start, build)) if start.contains("==") && !start.contains(['#', ';']) => {
            format!("{start}{}", build.find([' ', ';']).map_or("", |end| &build[end..]))
        }
        _ => line.into(),
    }
}

/// Requirements that keep PyTorch's version, but not its build for the creator's device. `pip freeze` lists that build's
/// libraries as if the project needed them on every system.
pub(super) fn for_any_device(requirements: &str) -> String {
    let mut kept = String::new();
    for line in lines(requirements) {
        let name = name_in(&line);
        if PYTORCH.contains(&name.as_str()) {
            kept += &(without_build(&line) + "\n");
        } else if line.trim() == "--require-hashes" {
            // PyTorch has none any more. Those of the other packages are checked without this line, too.
        } else if !(is_device_library(&name) && line.contains("==")) {
            kept += &(line + "\n");
        }
    }
    kept
}

/// The lines of some requirements that pin a version of PyTorch, and those that pin another package.
pub(super) fn split_pins(requirements: &str) -> [String; 2] {
    let [mut pytorch, mut others] = [String::new(), String::new()];
    for line in lines(&for_any_device(requirements)) {
        let name = name_in(&line);
        let is_pin = !name.is_empty() && line[name.len()..].starts_with("==");
        if is_pin {
            let pins = if PYTORCH.contains(&name.as_str()) { &mut pytorch } else { &mut others };
            *pins += &(line + "\n");
        }
    }
    [pytorch, others]
}

/// The pins of PyTorch among these requirements that name a build, without that build.
pub(super) fn without_builds<'a>(requirements: impl Iterator<Item = &'a str>) -> String {
    let of_pytorch = requirements.filter(|line| PYTORCH.contains(&name_in(line).as_str()));
    let with_build = of_pytorch.filter(|line| line.contains("==") && line.contains('+'));
    // Poetry writes `torch (==2.4+cpu)`.
    let plain = |line: &str| {
        let (requirement, marker) = line.split_at(line.find(';').unwrap_or(line.len()));
        requirement.replace(['(', ')', ' '], "") + marker
    };
    with_build.map(|line| without_build(&plain(line)) + "\n").collect()
}

fn tables<'a>(table: &'a Table, keys: &[&str]) -> impl Iterator<Item = &'a Table> + use<'a> {
    let all = value(table, keys).and_then(|all| all.as_array()).into_iter().flatten();
    all.filter_map(|entry| entry.as_table())
}

/// The names of all packages that a package of `uv.lock` needs, also in its extras and groups.
fn needed_by(package: &Table) -> Vec<String> {
    let mut needed = Vec::from_iter(tables(package, &["dependencies"]));
    for key in ["optional-dependencies", "dev-dependencies"] {
        if let Some(groups) = package.get(key).and_then(|groups| groups.as_table()) {
            needed.extend(groups.keys().flat_map(|group| tables(groups, &[group])));
        }
    }
    needed.into_iter().filter_map(|entry| text(entry, &["name"])).collect()
}

/// The packages of a lock of uv that depend on the device: PyTorch, and the libraries that nothing else needs. There are none if
/// the lock has a PyTorch of its own, from another place than the official indexes.
pub(super) fn of_the_device(lock: &Table) -> BTreeSet<String> {
    let packages = Vec::from_iter(
        tables(lock, &["package"]).filter_map(|package| Some((text(package, &["name"])?, package))),
    );
    let is_official = |package: &Table| {
        let index = text(package, &["source", "registry"]).unwrap_or_default();
        OFFICIAL_INDEXES.iter().any(|official| index.starts_with(official))
    };
    let is_pytorch = |name: &String| PYTORCH.contains(&name.as_str());
    if packages.iter().any(|(name, package)| is_pytorch(name) && !is_official(package)) {
        return BTreeSet::new();
    }
    let names = packages.iter().map(|(name, _)| name.clone());
    let mut found =
        BTreeSet::from_iter(names.filter(|name| is_pytorch(name) || is_device_library(name)));
    let of_script = tables(lock, &["manifest", "requirements"]);
    let mut needed = Vec::from_iter(of_script.filter_map(|entry| text(entry, &["name"])));
    let others = packages.iter().filter(|(name, _)| !found.contains(name));
    needed.extend(others.flat_map(|(_, package)| needed_by(package)));
    while let Some(name) = needed.pop() {
        if !is_pytorch(&name) && found.remove(&name) {
            let versions = packages.iter().filter(|(other, _)| *other == name);
            needed.extend(versions.flat_map(|(_, package)| needed_by(package)));
        }
    }
    found
}

/// What a lock of Poetry or PDM says, as lines of requirements files.
#[derive(Debug, Default, PartialEq)]
pub(super) struct Constraints {
    /// The versions and hashes. A package with several versions is left to the resolver.
    pub(super) lines: String,
    /// What replaces the project's own requirements: the commits of packages from git, and PyTorch without its build.
    pub(super) overrides: String,
    /// The packages that the project needs from further indexes, each after its index.
    pub(super) of_indexes: Vec<[String; 2]>,
}

impl Constraints {
    pub(super) fn of(lock: &Table) -> Constraints {
        let mut constraints = Constraints::default();
        let mut versions: BTreeMap<String, BTreeMap<String, String>> = BTreeMap::new();
        for package in tables(lock, &["package"]) {
            let Some((name, version)) = text(package, &["name"]).zip(text(package, &["version"]))
            else {
                continue;
            };
            let marker = text(package, &["markers"]).or(text(package, &["markers", "main"]));
            let marker = marker.map(|marker| format!(" ; {marker}")).unwrap_or_default();
            if let Some(address) = git_address(package) {
                constraints.overrides +=
                    &format!("{name}{} @ {address}{marker}\n", extras(package));
                continue;
            }
            let pin = format!("{name}=={version}{marker}");
            constraints.overrides += &without_builds([pin.as_str()].into_iter());
            let hashes = tables(package, &["files"]).filter_map(|file| text(file, &["hash"]));
            let hashes = String::from_iter(hashes.map(|hash| format!(" --hash={hash}")));
            if let Some(index) = further_index(package).filter(|_| is_always_needed(package)) {
                constraints.of_indexes.push([index, format!("{pin}{hashes}")]);
            }
            *versions.entry(name).or_default().entry(version).or_default() += &hashes;
        }
        for (name, versions) in versions.iter().filter(|(_, versions)| versions.len() == 1) {
            for (version, hashes) in versions {
                constraints.lines += &for_any_device(&format!("{name}=={version}{hashes}"));
            }
        }
        constraints
    }
}

/// The locked commit of a package from git. Poetry's keys come first, and PDM's second.
fn git_address(package: &Table) -> Option<String> {
    let either = |poetry, pdm| text(package, &["source", poetry]).or(text(package, &[pdm]));
    let (url, commit) = (either("url", "git")?, either("resolved_reference", "revision")?);
    let url = match url.split_once(':') {
        Some((host, path)) if !url.contains("://") => format!("ssh://{host}/{path}"),
        _ => url,
    };
    let folder = either("subdirectory", "subdirectory");
    let folder = folder.map(|folder| format!("#subdirectory={folder}")).unwrap_or_default();
    Some(format!("git+{url}@{commit}{folder}"))
}

/// The extras of a package that the project uses, in brackets. Poetry locks only their dependencies.
fn extras(package: &Table) -> String {
    let dependencies = package.get("dependencies").map(ToString::to_string).unwrap_or_default();
    let dependencies = dependencies.replace('\\', "");
    let used = match package.get("extras") {
        Some(toml::Value::Table(all)) => {
            let is_used = |extra: &&String| dependencies.contains(&format!("extra == \"{extra}\""));
            Vec::from_iter(all.keys().filter(is_used).map(String::as_str))
        }
        Some(toml::Value::Array(used)) => used.iter().filter_map(toml::Value::as_str).collect(),
        _ => Vec::new(),
    };
    if used.is_empty() { String::new() } else { format!("[{}]", used.join(",")) }
}

/// The index of a package that comes neither from PyPI nor from PyTorch.
fn further_index(package: &Table) -> Option<String> {
    let is_index = text(package, &["source", "type"])? == "legacy";
    text(package, &["source", "url"]).filter(|url| is_index && !url.starts_with(PYTORCH_INDEX))
}

/// Whether a package belongs to no extra of the project, and not only to groups for its developers.
fn is_always_needed(package: &Table) -> bool {
    let groups = package.get("groups").and_then(toml::Value::as_array);
    package.get("optional").and_then(toml::Value::as_bool) != Some(true)
        && groups.is_none_or(|groups| groups.contains(&"main".into()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_frozen_list_keeps_versions_but_not_the_build_of_pytorch() {
        let frozen = "nvidia-cublas-cu12==12.4\r\nnvidia_ml_py==12.5\ntriton==3.0\ncuda-python==12.6\n\
            torch==2.4+cu121 \\\n    --hash=sha256:00\ntorchvision==0.19+cpu ; os_name == 'nt'\n\
            torchx @ git+https://example.org/x\n-e .\n";
        let kept = "nvidia_ml_py==12.5\ncuda-python==12.6\ntorch==2.4\ntorchvision==0.19 ; os_name == 'nt'\n\
            torchx @ git+https://example.org/x\n-e .\n";
        assert_eq!(for_any_device(frozen), kept);
        let pytorch = "torch==2.4\ntorchvision==0.19 ; os_name == 'nt'\n";
        assert_eq!(split_pins(frozen), [pytorch, "nvidia_ml_py==12.5\ncuda-python==12.6\n"]);
    }

    #[test]
    fn a_library_depends_on_the_device_only_if_pytorch_alone_needs_it() {
        let lock = |index: &str| {
            let package = |(name, needs): (&str, &[&str])| {
                let needs =
                    Vec::from_iter(needs.iter().map(|name| format!("{{ name = '{name}' }}")));
                let source = format!("source = {{ registry = '{index}' }}");
                format!(
                    "[[package]]\nname = '{name}'\n{source}\ndependencies = [{}]\n",
                    needs.join(",")
                )
            };
            let all = [
                ("mine", &["torch", "cuda-bindings", "nvidia-ml-py"][..]),
                ("torch", &["sympy", "triton", "cuda-bindings"]),
                ("cuda-bindings", &["cuda-pathfinder"]),
                ("cuda-pathfinder", &[]),
                ("nvidia-ml-py", &[]),
                ("sympy", &[]),
                ("triton", &[]),
            ];
            Vec::from_iter(of_the_device(&all.map(package).concat().parse().unwrap()))
        };
        assert_eq!(lock(OFFICIAL_INDEXES[0]), ["torch", "triton"]);
        assert_eq!(lock("https://lab.example/simple"), [""; 0]);
    }

    #[test]
    fn a_lock_of_poetry_gives_versions_hashes_and_indexes() {
        let lock = "[[package]]\nname = 'a'\nversion = '1'\nfiles = [{ hash = 'sha256:0a' }]\n\
            source = { type = 'legacy', url = 'https://lab.example' }\n\
            [[package]]\nname = 'b'\nversion = '1'\n[[package]]\nname = 'b'\nversion = '2'\n\
            [[package]]\nname = 'torch'\nversion = '2.4+cu121'\nfiles = [{ hash = 'sha256:0b' }]\n";
        let Constraints { lines, overrides, of_indexes } = Constraints::of(&lock.parse().unwrap());
        assert_eq!([lines, overrides], ["a==1 --hash=sha256:0a\ntorch==2.4\n", "torch==2.4\n"]);
        assert_eq!(of_indexes, [["https://lab.example", "a==1 --hash=sha256:0a"]]);
    }

    #[test]
    fn a_package_from_git_has_its_locked_commit() {
        let lock = r#"
            [[package]]
            name = "a"
            version = "1"
            dependencies = { c = { optional = true, markers = 'extra == "fast"' } }
            extras = { fast = ["c"], slow = ["d"] }
            source = { type = "git", url = "git@lab.example:a.git", reference = "HEAD", resolved_reference = "0a" }
            [[package]]
            name = "b"
            version = "1"
            git = "https://lab.example/b"
            revision = "0b"
            subdirectory = "py"
        "#;
        let expected = "a[fast] @ git+ssh://git@lab.example/a.git@0a\n\
            b @ git+https://lab.example/b@0b#subdirectory=py\n";
        assert_eq!(Constraints::of(&lock.parse().unwrap()).overrides, expected);
    }

    #[test]
    fn no_device_library_of_the_pinned_pytorch_reaches_a_friend() {
        let kept = for_any_device(include_str!("../../../.ci/requirements.txt"));
        let mut names = kept.lines().map(name_in);
        assert_eq!(names.find(|name| name.contains("nvidia") || name.contains("cuda")), None);
    }
}
