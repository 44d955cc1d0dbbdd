//! Finds the members that a request of the classic protocol names, in either kind of group.

use std::collections::BTreeMap;

use super::classic_protocol::ClassicError;

/// A group whose members have ids, and may have instance ids (rule Q4).
pub(super) trait Roster {
    type Member;

    fn members(&self) -> &BTreeMap<String, Self::Member>;

    fn instance_of(member: &Self::Member) -> Option<&str>;

    fn remove_member(&mut self, id: &str);

    /// Returns the member with this id, which must have the instance id if one is given.
    fn find(&self, id: &str, instance: Option<&str>) -> Result<&Self::Member, ClassicError> {
        match self.members().get(id) {
            Some(member) if instance.is_none() || Self::instance_of(member) == instance => {
                Ok(member)
            }
            _ if self.find_instance(instance).is_some() => Err(ClassicError::FencedInstance),
            _ => Err(ClassicError::UnknownMember),
        }
    }

    /// Returns the id of the member with this instance id.
    fn find_instance(&self, instance: Option<&str>) -> Option<&String> {
        let instance = instance?;
        let found =
            self.members().iter().find(|&(_, one)| Self::instance_of(one) == Some(instance));
        found.map(|(id, _)| id)
    }

    /// Removes members, each given by its id or its instance id. Returns the error for each.
    fn remove_leaving(
        &mut self,
        members: &[(String, Option<String>)],
    ) -> Vec<Option<ClassicError>> {
        let mut errors = Vec::new();
        for (id, instance) in members {
            let by_instance =
                if id.is_empty() { self.find_instance(instance.as_deref()) } else { None };
            let id = by_instance.unwrap_or(id).clone();
            let error = self.find(&id, instance.as_deref()).err();
            if error.is_none() {
                self.remove_member(&id);
            }
            errors.push(error);
        }
        errors
    }
}
