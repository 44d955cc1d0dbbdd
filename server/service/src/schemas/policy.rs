//! The configuration and the mode of a subject or, without one, of the whole registry.

use sprawl_core::error::Refused;
use sprawl_core::level::SAFE_DEFAULTS_LEVEL;

use super::error::RegistryError;
use super::store::{Edit, Registry};
use super::subject::{Compatibility, Mode, Policy, SubjectName};
use crate::ServiceError;

/// The configuration of a subject or of the registry.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Config {
    /// The compatibility level that applies.
    pub compatibility: Compatibility,
    /// Whether every request normalizes its schema, if that is set.
    pub normalize: Option<bool>,
}

/// Returns the settings of a subject. With `inherit`, a missing one is that of the registry, or
/// else the default. The registry's own settings are never missing.
pub(super) fn read(
    registry: Registry<'_>,
    name: Option<&SubjectName>,
    inherit: bool,
) -> Result<Policy, RegistryError> {
    let Policy { compatibility, mode, normalize } = match name {
        Some(name) if !inherit => return Ok(registry.subject(name)?.policy),
        Some(name) => registry.policy(&registry.subject(name)?)?,
        None => registry.state()?.policy,
    };
    let compatibility = compatibility.unwrap_or_default();
    let mode = mode.unwrap_or_default();
    Ok(Policy { compatibility: Some(compatibility), mode: Some(mode), normalize })
}

/// Returns the configuration that applies. Without `inherit`, a subject that sets none has none.
pub(super) fn config(
    registry: Registry<'_>,
    name: Option<&SubjectName>,
    inherit: bool,
) -> Result<Option<Config>, RegistryError> {
    let Policy { compatibility, normalize, .. } = read(registry, name, inherit)?;
    if compatibility.is_none() && normalize.is_none() {
        return Ok(None);
    }
    let compatibility = read(registry, name, true)?.compatibility.unwrap_or_default();
    Ok(Some(Config { compatibility, normalize }))
}

/// Changes the parts of a configuration that are given, and returns the level that then applies.
pub(super) fn set_config(
    edit: &mut Edit<'_>,
    name: Option<&SubjectName>,
    level: Option<Compatibility>,
    normalize: Option<bool>,
) -> Result<Compatibility, RegistryError> {
    check_writable(edit.registry, name)?;
    let current = edit.registry.0.level;
    if normalize.is_some() && current < SAFE_DEFAULTS_LEVEL {
        let refused = Refused::FeatureLevel { needed: SAFE_DEFAULTS_LEVEL, current };
        return Err(ServiceError::from(refused).into());
    }
    change(edit, name, |policy| {
        policy.compatibility = level.or(policy.compatibility);
        policy.normalize = normalize.or(policy.normalize);
    })?;
    Ok(level.or(read(edit.registry, name, true)?.compatibility).unwrap_or_default())
}

/// Removes a configuration, and returns it.
pub(super) fn remove_config(
    edit: &mut Edit<'_>,
    name: Option<&SubjectName>,
) -> Result<Option<Config>, RegistryError> {
    check_writable(edit.registry, name)?;
    change(edit, name, |policy| *policy = Policy { mode: policy.mode, ..Policy::default() })?;
    config(edit.registry, name, false)
}

fn check_writable(registry: Registry<'_>, name: Option<&SubjectName>) -> Result<(), RegistryError> {
    if read(registry, name, true)?.mode == Some(Mode::ReadOnly) {
        let owner =
            name.map_or_else(|| "the registry".to_owned(), |one| format!("subject '{one}'"));
        return Err(RegistryError::NotPermitted(format!("{owner} is in read-only mode")));
    }
    Ok(())
}

/// Sets or removes a mode, and returns the previous one. Unless it is forced, an import can start
/// only where no version exists.
pub(super) fn set_mode(
    edit: &mut Edit<'_>,
    name: Option<&SubjectName>,
    mode: Option<Mode>,
    force: bool,
) -> Result<Option<Mode>, RegistryError> {
    let registry = edit.registry;
    if mode == Some(Mode::Import) && !force && read(registry, name, true)?.mode != mode {
        let affected = match name {
            Some(name) => vec![registry.subject(name)?],
            None => registry.subjects()?,
        };
        if affected.iter().any(|subject| subject.live().next().is_some()) {
            let reason = "cannot start an import where versions exist; use force=true";
            return Err(RegistryError::NotPermitted(reason.to_owned()));
        }
    }
    Ok(change(edit, name, |policy| policy.mode = mode)?.mode)
}

/// Changes the settings, and returns the previous ones.
fn change(
    edit: &mut Edit<'_>,
    name: Option<&SubjectName>,
    apply: impl FnOnce(&mut Policy),
) -> Result<Policy, RegistryError> {
    let previous = read(edit.registry, name, false)?;
    if let Some(name) = name {
        let mut subject = edit.registry.subject(name)?;
        apply(&mut subject.policy);
        edit.put_subject(&subject)?;
    } else {
        let mut policy = edit.registry.state()?.policy;
        apply(&mut policy);
        edit.put_policy(policy);
    }
    Ok(previous)
}
