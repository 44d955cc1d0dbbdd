//! Presents a message to the validator, and stops a validation that takes too much work or stack.
//!
//! The validator's interface has no way to cancel it, so the meter unwinds out of it.
//! `resume_unwind` does not run the panic hook, and the validator keeps no state between calls.

use std::borrow::Cow;
use std::cell::Cell;
use std::panic::{self, AssertUnwindSafe};
use std::{ptr, slice};

use jsonschema::JsonType;
use jsonschema::json::{Array, Json, Node, NodeIdentity, Object, cmp, unique};
use serde_json::{Number, Value};

use super::document::{Item, Member};

/// A validation may take this many steps,
const STEPS_BASE_MAX: usize = 1_000_000;
/// and this many more for each byte of the message.
const STEPS_PER_BYTE_MAX: usize = 32;
/// The stack that a validation may use.
const STACK_BYTES_MAX: usize = 768 << 10;
/// The errors that the validator may collect from the alternatives of `anyOf` and `oneOf`.
const ERRORS_MAX: usize = 10_000;
/// The size of the names that the validator may copy into the paths of these errors.
const ERROR_PATH_BYTES_MAX: usize = 16 << 20;
/// The states of a regular expression that one step advances by one byte.
const PATTERN_STATES_PER_STEP: usize = 8;
/// The subschemas and enum values that the validator tries in one step.
const SUBSCHEMAS_PER_STEP: usize = 16;

/// The most work that a schema does on one value without reading it again.
#[derive(Clone, Copy, Default)]
pub(super) struct Costs {
    /// The subschemas and enum values that apply to one value.
    pub(super) subschemas: usize,
    /// The active states of the largest `pattern`.
    pub(super) string_states: usize,
    /// The active states of the largest set of `patternProperties`.
    pub(super) name_states: usize,
    /// Whether a pattern needs the engine that has look-ahead.
    pub(super) has_look_ahead: bool,
}

pub(crate) struct Meter {
    costs: Costs,
    steps_left: Cell<usize>,
    errors: Cell<usize>,
    error_path_bytes: Cell<usize>,
    stack_start: usize,
}

/// The payload of the unwinding.
struct Exhausted;

impl Meter {
    pub(super) fn new(message_bytes: usize, costs: Costs) -> Self {
        let allowance = message_bytes.saturating_mul(STEPS_PER_BYTE_MAX);
        Self {
            costs,
            steps_left: Cell::new(allowance.saturating_add(STEPS_BASE_MAX)),
            errors: Cell::new(0),
            error_path_bytes: Cell::new(0),
            stack_start: stack_position(),
        }
    }

    /// Runs `validate` on the document. Returns `None` if it reaches a limit.
    pub(super) fn run<T>(
        &self,
        document: &Item<'_>,
        validate: impl FnOnce(Handle<'_>) -> T,
    ) -> Option<T> {
        let root = Handle { item: document, meter: Some(self), path_bytes: 0 };
        match panic::catch_unwind(AssertUnwindSafe(|| validate(root))) {
            Ok(result) => Some(result),
            Err(payload) if payload.is::<Exhausted>() => None,
            Err(payload) => panic::resume_unwind(payload),
        }
    }

    fn charge(&self, steps: usize) {
        match self.steps_left.get().checked_sub(steps) {
            Some(left) => self.steps_left.set(left),
            None => stop(),
        }
    }
}

#[cold]
fn stop() -> ! {
    panic::resume_unwind(Box::new(Exhausted))
}

fn stack_position() -> usize {
    let marker = 0_u8;
    ptr::from_ref(&marker).addr()
}

/// The representation of JSON that the validator is compiled for.
pub(crate) struct Metered;

impl Json for Metered {
    type Node<'a> = Handle<'a>;
    type PreparedKey = String;
    type StringBuffer = ();

    const KEYS_PER_LOOKUP: usize = 2;
    const SORTED_MEMBERS: bool = true;
    const ACYCLIC: bool = true;

    fn prepare_key(key: &str) -> String {
        key.to_owned()
    }

    fn with_string_node<T>((): &mut (), text: &str, f: impl FnOnce(Handle<'_>) -> T) -> T {
        f(Handle { item: &Item::String(text.into()), meter: None, path_bytes: 0 })
    }
}

/// A value of the message.
#[derive(Clone, Copy)]
pub(crate) struct Handle<'a> {
    item: &'a Item<'a>,
    /// `None` for a string that the validator made itself.
    meter: Option<&'a Meter>,
    /// The size of the value's path.
    path_bytes: usize,
}

impl<'a> Handle<'a> {
    /// Charges a step and returns the value.
    fn read(&self) -> &'a Item<'a> {
        self.charge(|_| 1);
        self.item
    }

    fn charge(&self, steps: impl FnOnce(Costs) -> usize) {
        if let Some(meter) = self.meter {
            meter.charge(steps(meter.costs));
        }
    }

    fn child<'b>(&self, name: &str, item: &'b Item<'b>) -> Handle<'b>
    where
        'a: 'b,
    {
        if let Some(meter) = self.meter {
            meter.charge(1 + meter.costs.subschemas / SUBSCHEMAS_PER_STEP);
            if meter.stack_start.abs_diff(stack_position()) > STACK_BYTES_MAX {
                stop();
            }
        }
        Handle { item, meter: self.meter, path_bytes: self.path_bytes + name.len() + 1 }
    }

    /// Copies the value, for comparisons.
    fn copy(&self) -> Value {
        match self.read() {
            Item::Null => Value::Null,
            Item::Boolean(value) => Value::Bool(*value),
            Item::Number(number) => Value::Number(number.clone()),
            Item::String(text) => {
                self.charge(|_| text.len() / 16);
                Value::from(&**text)
            }
            Item::Array(_) => self.elements().map(|element| element.copy()).collect(),
            Item::Object(_) => self.members().map(|(name, member)| (name, member.copy())).collect(),
        }
    }

    fn items(&self) -> &'a [Item<'a>] {
        if let Item::Array(items) = self.item { items } else { &[] }
    }

    fn entries(&self) -> &'a [Member<'a>] {
        if let Item::Object(members) = self.item { members } else { &[] }
    }
}

impl<'a> Node<'a, Metered> for Handle<'a> {
    type Object = Self;
    type Array = Self;
    type Number = &'a Number;

    fn as_object(&self) -> Option<Self> {
        matches!(self.read(), Item::Object(_)).then_some(*self)
    }

    fn as_array(&self) -> Option<Self> {
        matches!(self.read(), Item::Array(_)).then_some(*self)
    }

    fn as_string(&self) -> Option<Cow<'a, str>> {
        let Item::String(text) = self.read() else {
            return None;
        };
        self.charge(|costs| text.len() * (1 + costs.string_states) / PATTERN_STATES_PER_STEP);
        Some(Cow::Borrowed(text))
    }

    fn as_number(&self) -> Option<&'a Number> {
        if let Item::Number(number) = self.read() { Some(number) } else { None }
    }

    fn as_boolean(&self) -> Option<bool> {
        if let Item::Boolean(value) = self.read() { Some(*value) } else { None }
    }

    fn is_null(&self) -> bool {
        matches!(self.read(), Item::Null)
    }

    fn json_type(&self) -> JsonType {
        match self.read() {
            Item::Null => JsonType::Null,
            Item::Boolean(_) => JsonType::Boolean,
            Item::Number(_) => JsonType::Number,
            Item::String(_) => JsonType::String,
            Item::Array(_) => JsonType::Array,
            Item::Object(_) => JsonType::Object,
        }
    }

    fn string_length(&self) -> Option<u64> {
        let Item::String(text) = self.read() else {
            return None;
        };
        self.charge(|_| text.len() / 16);
        Some(text.chars().count() as u64)
    }

    fn equals_value(&self, expected: &Value) -> bool {
        match (self.read(), expected) {
            (Item::String(text), _) => expected == &**text,
            (Item::Array(items), Value::Array(expected)) => {
                items.len() == expected.len()
                    && self.elements().zip(expected).all(|(item, other)| item.equals_value(other))
            }
            (Item::Object(members), Value::Object(expected)) => {
                members.len() == expected.len()
                    && self.members().all(|(name, member)| {
                        expected.get(name).is_some_and(|other| member.equals_value(other))
                    })
            }
            (Item::Array(_) | Item::Object(_), _) => false,
            _ => cmp::equal(&self.copy(), expected),
        }
    }

    /// Counts an error. Only errors call this, and they are shown without their value.
    fn to_value(&self) -> Cow<'a, Value> {
        if let Some(meter) = self.meter {
            meter.errors.update(|errors| errors + 1);
            meter.error_path_bytes.update(|bytes| bytes + self.path_bytes);
            if meter.errors.get() > ERRORS_MAX
                || meter.error_path_bytes.get() > ERROR_PATH_BYTES_MAX
            {
                stop();
            }
        }
        Cow::Owned(Value::Null)
    }

    fn identity(&self) -> Option<NodeIdentity> {
        Some(NodeIdentity::new(ptr::from_ref(self.read()).addr()))
    }
}

impl<'a> Object<'a, Metered> for Handle<'a> {
    type Node = Self;
    type MemberName = &'a str;
    type MembersIter = Children<'a, Member<'a>>;

    fn len(&self) -> usize {
        self.entries().len()
    }

    fn get(&self, key: &String) -> Option<Self> {
        self.read().member(key).map(|item| self.child(key, item))
    }

    fn members(&self) -> Self::MembersIter {
        Children { parent: *self, rest: self.entries().iter() }
    }

    fn try_for_each_name_node<B>(
        &self,
        (): &mut (),
        mut f: impl FnMut(Handle<'_>) -> std::ops::ControlFlow<B>,
    ) -> std::ops::ControlFlow<B> {
        let mut names = self.entries().iter().map(|(name, _)| &**name);
        names.try_for_each(|name| f(self.child(name, &Item::String(name.into()))))
    }
}

impl<'a> Array<'a, Metered> for Handle<'a> {
    type Node = Self;
    type ElementsIter = Children<'a, Item<'a>>;

    fn len(&self) -> usize {
        self.items().len()
    }

    fn elements(&self) -> Self::ElementsIter {
        Children { parent: *self, rest: self.items().iter() }
    }

    fn is_unique(&self) -> bool {
        unique::is_unique(&self.elements().map(|element| element.copy()).collect::<Vec<_>>())
    }
}

/// The elements of an array or the members of an object.
pub(crate) struct Children<'a, T> {
    parent: Handle<'a>,
    rest: slice::Iter<'a, T>,
}

impl<'a> Iterator for Children<'a, Item<'a>> {
    type Item = Handle<'a>;

    fn next(&mut self) -> Option<Handle<'a>> {
        self.rest.next().map(|item| self.parent.child("", item))
    }
}

impl<'a> Iterator for Children<'a, Member<'a>> {
    type Item = (&'a str, Handle<'a>);

    fn next(&mut self) -> Option<Self::Item> {
        let (name, item) = self.rest.next()?;
        self.parent.charge(|costs| name.len() * (1 + costs.name_states) / PATTERN_STATES_PER_STEP);
        Some((name, self.parent.child(name, item)))
    }
}
