//! Stops `share --with-code` if a file or the command would carry a key or a token to friends.

use std::collections::BTreeMap;
use std::fs::File;
use std::path::Path;

use anyhow::{Context, Result, bail};
use rumormill::data::listed;

use crate::project::listing::Listing;
use crate::project::secrets::{Search, Secret, find};

/// Refuses files below `root` that hold secrets. The user vouches for those under the `harmless`
/// paths.
pub(super) fn check_files(root: &Path, listing: &Listing, harmless: &[String]) -> Result<()> {
    let mut found: BTreeMap<&String, Secret> = BTreeMap::new();
    for name in listing.files.iter().map(|file| &file.path) {
        let is_harmless = harmless.iter().any(|path| Path::new(name).starts_with(path));
        let search = if is_harmless { Search::OfRumormill } else { Search::All };
        let secret = File::open(root.join(name)).and_then(|file| find(file, search));
        if let Some(secret) = secret.with_context(|| format!("cannot read {name}"))? {
            found.insert(name, secret);
        }
    }
    if found.is_empty() {
        return Ok(());
    }
    let place = |(name, secret): (&&String, &Secret)| {
        format!("{name} has {} in line {}", secret.kind, secret.line)
    };
    let if_harmless = if found.values().all(Secret::is_of_rumormill) {
        ""
    } else {
        "; if it is not a secret, --not-secret PATH sends the file"
    };
    bail!(
        "nothing was shared, because {}. Move each secret into an environment variable, or leave \
         its file out with --exclude PATH{if_harmless}",
        listed(found.iter().map(place))
    )
}

/// Refuses a training command that has a secret among its words.
pub(super) fn check_command(command: &[String]) -> Result<()> {
    if let Some(Secret { kind, .. }) = find(command.join(" ").as_bytes(), Search::All)? {
        bail!(
            "nothing was shared, because the command after -- has {kind}, and friends get the \
             command; let your script read it from an environment variable"
        );
    }
    Ok(())
}
