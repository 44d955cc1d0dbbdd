//! Collects the small limits that the product declares, as the enum `Limit` of `src/limits.rs`.

use std::collections::BTreeMap;
use std::error::Error;
use std::fmt::Write as _;
use std::path::{Path, PathBuf};
use std::{env, fs};

/// The small values of each limit as the text of an array, by the limit's name.
type Limits = BTreeMap<String, String>;

#[expect(clippy::disallowed_methods, reason = "Cargo names the output folder in a variable")]
fn main() -> Result<(), Box<dyn Error>> {
    let mut crates = vec![PathBuf::from("../core"), "../io".into(), "../server".into()];
    for entry in fs::read_dir("../server")? {
        crates.push(entry?.path());
    }
    let mut limits = Limits::new();
    for folder in crates.iter().filter(|folder| folder.join("Cargo.toml").exists()) {
        let sources = folder.join("src");
        println!("cargo::rerun-if-changed={}", sources.display());
        collect(&sources, &mut limits)?;
    }
    let mut code = "limits! {\n".to_owned();
    for (name, values) in limits {
        let capitalized = |word: &str| word[..1].to_uppercase() + &word[1..];
        let variant: String = name.split('-').map(capitalized).collect();
        writeln!(code, "    {variant}: {name:?}, {values};")?;
    }
    Ok(fs::write(Path::new(&env::var("OUT_DIR")?).join("limits.rs"), code + "}\n")?)
}

fn collect(path: &Path, limits: &mut Limits) -> Result<(), Box<dyn Error>> {
    if path.is_dir() {
        return fs::read_dir(path)?.try_for_each(|entry| collect(&entry?.path(), limits));
    }
    if path.extension().is_none_or(|extension| extension != "rs") {
        return Ok(());
    }
    let source = fs::read_to_string(path)?;
    for (start, call) in source.match_indices("Limit::new(") {
        // The name of another type can end in `Limit`.
        if source[..start].ends_with(char::is_alphanumeric) {
            continue;
        }
        let file = path.display();
        let (name, values) = declaration(&source[start + call.len()..])
            .ok_or_else(|| format!("{file}: a limit's name and small values must be literals"))?;
        if *limits.entry(name.to_owned()).or_insert_with(|| values.to_owned()) != values {
            return Err(format!("{file}: the limit {name} has other small values elsewhere").into());
        }
    }
    Ok(())
}

/// Reads the name and the small values from the arguments of `Limit::new`.
fn declaration(arguments: &str) -> Option<(&str, &str)> {
    let (statement, _) = arguments.split_once(';')?;
    let (_, named) = statement.split_once('"')?;
    let (name, rest) = named.split_once('"')?;
    Some((name, rest.get(rest.find('[')?..=rest.find(']')?)?))
}
