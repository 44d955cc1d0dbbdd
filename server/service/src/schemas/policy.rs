//! The compatibility level and the mode of a subject or, without one, of the whole registry.

use super::error::RegistryError;
use super::store::{Edit, Registry};
use super::subject::{Compatibility, Mode, Policy, SubjectName};

/// Returns the settings of a subject. With `inherit`, a missing one is that of the registry, or
/// else the default. The registry's own settings are never missing.
pub(super) fn read(
    registry: Registry<'_>,
    name: Option<&SubjectName>,
    inherit: bool,
) -> Result<Policy, RegistryError> {
    let Policy { compatibility, mode } = match name {
        Some(name) if !inherit => return Ok(registry.subject(name)?.policy),
        Some(name) => registry.policy(&registry.subject(name)?)?,
        None => registry.state()?.policy,
    };
    let compatibility = compatibility.unwrap_or_default();
    let mode = mode.unwrap_or_default();
    Ok(Policy { compatibility: Some(compatibility), mode: Some(mode) })
}

/// Sets or removes a compatibility level, and returns the previous one.
pub(super) fn set_compatibility(
    edit: &mut Edit<'_>,
    name: Option<&SubjectName>,
    level: Option<Compatibility>,
) -> Result<Option<Compatibility>, RegistryError> {
    if read(edit.registry, name, true)?.mode == Some(Mode::ReadOnly) {
        let owner =
            name.map_or_else(|| "the registry".to_owned(), |one| format!("subject '{one}'"));
        return Err(RegistryError::NotPermitted(format!("{owner} is in read-only mode")));
    }
    Ok(change(edit, name, |policy| policy.compatibility = level)?.compatibility)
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
