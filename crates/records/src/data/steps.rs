//! The links between a request and its steps.

use bincode::{
    Decode, Encode,
    de::Decoder,
    enc::Encoder,
    error::{DecodeError, EncodeError},
};
use semel_core::id::{Fence, Position, Tenant, Time};

use super::{fields::RecordRef, names::Name};

/// The most steps of one request. Replicas must agree on it.
pub const STEPS_MAX: usize = 256;

/// The end of both windows of a finished step while its request is open: the start of the year 9999.
pub const WHILE_OPEN: Time = Time(253_370_764_800_000);

/// What a step's claim says of its request.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub struct StepOf {
    /// The request's record.
    pub request: Name,
    /// The fence of the attempt that runs the step.
    pub fence: Fence,
    /// Whether the request may finish without this step.
    pub is_optional: bool,
}

/// An entry of a request's list.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub struct Started {
    /// The step's record.
    pub name: Name,
    /// Whether the request may finish without it.
    pub is_optional: bool,
}

/// What a request stores of its steps.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Steps {
    /// The steps that may have acted, in the order in which they started. One that is freed leaves the list.
    pub started: Vec<Started>,
    /// R35: a restore may have lost an earlier attempt, and with it steps that are not listed.
    pub is_incomplete: bool,
    /// R87: the first position of the restore whose backup had this call with all its steps so far.
    pub restored_by: Option<Position>,
}

// `restored_by` is stored only if it is set, and then adds 2 to the byte of `is_incomplete`. So a value without it is
// that of feature level 6.
impl Encode for Steps {
    fn encode<E: Encoder>(&self, to: &mut E) -> Result<(), EncodeError> {
        (&self.started, u8::from(self.is_incomplete) + 2 * u8::from(self.restored_by.is_some())).encode(to)?;
        self.restored_by.map_or(Ok(()), |position| position.encode(to))
    }
}

impl<C> Decode<C> for Steps {
    fn decode<D: Decoder<Context = C>>(from: &mut D) -> Result<Self, DecodeError> {
        let (started, flags): (_, u8) = Decode::decode(from)?;
        let restored_by = match flags {
            0 | 1 => None,
            2 | 3 => Some(Decode::decode(from)?),
            _ => return Err(super::encoding::unknown_tag("Steps", flags)),
        };
        Ok(Self { started, is_incomplete: flags % 2 == 1, restored_by })
    }
}

bincode::impl_borrow_decode!(Steps);

impl Steps {
    /// The entry of a record, if it is one of the steps.
    pub fn find(&self, step: &RecordRef) -> Option<&Started> {
        self.started.iter().find(|one| one.name == Name::of(step))
    }

    pub(crate) fn required(&self, tenant: &Tenant) -> impl Iterator<Item = RecordRef> {
        self.started.iter().filter(|one| !one.is_optional).map(|one| one.name.within(tenant))
    }
}
