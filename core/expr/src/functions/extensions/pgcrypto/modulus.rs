//! Arithmetic modulo the modulus of a key, in a time that does not depend on the operands.
//!
//! `crypto-bigint` provides the operations. Its own exponentiation cannot be interrupted and takes
//! longer than a time slice, so [`Residues::power`] multiplies once for every bit, and charges each.

use basalt_base::SqlResult;
use crypto_bigint::ctutils::CtAssign;
use crypto_bigint::modular::{BoxedMontyForm, BoxedMontyParams};
use crypto_bigint::{BoxedUint, Odd};

use super::packets::corrupt;
use crate::step_budget::StepBudget;

/// The largest modulus, which bounds the time of one multiplication.
const BITS_MAX: u32 = 16_384;

/// The public modulus of an RSA or ElGamal key.
pub(super) struct Modulus(Odd<BoxedUint>);

/// The arithmetic of a [`Modulus`], whose preparation takes a division.
pub(super) struct Residues {
    parameters: BoxedMontyParams,
    /// The evaluation steps of two multiplications.
    steps: u64,
}

impl Modulus {
    /// Returns the modulus with these big-endian `bytes`, or `None` if no key can have it.
    pub(super) fn new(bytes: &[u8]) -> Option<Modulus> {
        let start = bytes.iter().position(|byte| *byte != 0)?;
        let value = BoxedUint::from_be_slice_vartime(&bytes[start..]);
        let value = Some(value).filter(|value| (2..=BITS_MAX).contains(&value.bit_width()))?;
        value.into_odd().into_option().map(Modulus)
    }

    pub(super) fn bits(&self) -> u32 {
        self.0.bit_width()
    }

    /// Returns the length in bytes of a padded message.
    pub(super) fn bytes(&self) -> usize {
        self.bits().div_ceil(8) as usize
    }

    /// Returns the integer with these big-endian `bytes`. Fails unless it is below the modulus.
    pub(super) fn integer(&self, bytes: &[u8]) -> SqlResult<BoxedUint> {
        let value = BoxedUint::from_be_slice(bytes, self.0.bits_precision()).ok();
        value.filter(|value| value < self.0.as_ref()).ok_or_else(corrupt)
    }

    /// Returns the exponent that gives the inverse of a power of `exponent`, for a prime modulus.
    pub(super) fn inverse_exponent(&self, exponent: &BoxedUint) -> BoxedUint {
        self.0.as_ref().wrapping_sub(exponent).wrapping_sub(BoxedUint::one())
    }

    /// Returns the big-endian form of `value`, padded to [`Modulus::bytes`].
    pub(super) fn encode(&self, value: &BoxedMontyForm) -> Vec<u8> {
        let bytes = value.retrieve().to_be_bytes();
        bytes[bytes.len() - self.bytes()..].to_vec()
    }

    pub(super) fn residues(&self) -> Residues {
        let steps = 200 + 4 * u64::from(self.bits().div_ceil(64)).pow(2);
        Residues { parameters: BoxedMontyParams::new_vartime(self.0.clone()), steps }
    }
}

impl Residues {
    /// Returns the residue of an [integer](Modulus::integer).
    pub(super) fn of(&self, integer: BoxedUint) -> BoxedMontyForm {
        BoxedMontyForm::new(integer, &self.parameters)
    }

    /// Returns `base` to the power of `exponent`, which has at most `bits` bits. Only `bits` affects
    /// the time.
    pub(super) fn power(
        &self,
        base: BoxedUint,
        exponent: &BoxedUint,
        bits: u32,
        budget: &StepBudget,
    ) -> SqlResult<BoxedMontyForm> {
        let (base, mut result) = (self.of(base), BoxedMontyForm::one(&self.parameters));
        for bit in (0..bits).rev() {
            budget.charge(self.steps)?;
            result = result.square();
            let product = result.mul(&base);
            result.ct_assign(&product, exponent.bit(bit));
        }
        Ok(result)
    }
}
