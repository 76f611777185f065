//! Codes of one bit per dimension, and the lower bounds of distances that they give.
//!
//! A vector is normalized and rotated pseudorandomly, and its code keeps the sign of each element.
//! After such a rotation, the inner product of the signs with a query estimates the cosine of the
//! two vectors without bias, and its error has a known standard deviation whatever the data. A
//! search examines rows in the order of their bounds, and stops at the first bound that exceeds the
//! distance of its last result. Data that the codes separate badly therefore costs time, not
//! recall.
//!
//! ```text
//!   code    norm: f32 │ scale: f32 │ deviation: f32 │ signs: 64 per word        all little-endian
//! ```
//!
//! A code depends only on its vector, so an index needs no training, and all replicas have the same
//! entries.
//!
//! Source: J. Gao and C. Long, "RaBitQ: Quantizing High-Dimensional Vectors with a Theoretical
//! Error Bound for Approximate Nearest Neighbor Search", 2024.

use crate::distance;

/// The size of the part of a code that precedes the signs, in bytes.
const HEADER_BYTES: usize = 12;
/// The number of dimensions to which a shorter vector is padded, which makes its code more precise.
const DIMENSIONS_MIN: usize = 256;
/// The number of times that a rotation mixes the elements.
const ROTATION_ROUNDS: usize = 4;
/// The number of bits with which a query represents each element.
const PLANES: usize = 4;
/// The number of standard deviations by which a bound allows for the error of its estimate.
const MARGIN: f32 = 1.5;
/// The like margin of the coarse estimate, which uses only the signs of the query.
const COARSE_MARGIN: f32 = 1.75;

/// A measure of distance that codes can bound.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Metric {
    Euclidean,
    NegativeInnerProduct,
    Cosine,
}

/// Replaces each pair of elements of `low` and `high` with their sum and difference, times `scale`.
fn butterfly(low: &mut [f32], high: &mut [f32], scale: f32) {
    for (a, b) in low.iter_mut().zip(high) {
        (*a, *b) = ((*a + *b) * scale, (*a - *b) * scale);
    }
}

/// Applies the orthonormal Walsh-Hadamard transform. The length must be a power of two.
fn hadamard(values: &mut [f32]) {
    let mut half = 1;
    while half < values.len() {
        for group in values.chunks_exact_mut(2 * half) {
            let (low, high) = group.split_at_mut(half);
            butterfly(low, high, std::f32::consts::FRAC_1_SQRT_2);
        }
        half *= 2;
    }
}

/// Returns the next number of the generator SplitMix64.
fn next_random(state: &mut u64) -> u64 {
    *state = state.wrapping_add(0x9e37_79b9_7f4a_7c15);
    let mixed = (*state ^ (*state >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    let mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    mixed ^ (mixed >> 31)
}

/// Returns the norm of `vector`, and its rotated direction, which is padded to whole words.
fn rotate(vector: &[f32]) -> (f32, Vec<f32>) {
    let norm = distance::norm(vector);
    let scale = if norm > 0.0 { 1.0 / norm } else { 0.0 };
    let mut values: Vec<f32> =
        vector.iter().map(|value| (f64::from(*value) * scale) as f32).collect();
    let length = vector.len().max(DIMENSIONS_MIN).next_multiple_of(64);
    values.resize(length, 0.0);
    let (window, mut state) = (1_usize << length.ilog2(), 0);
    for round in 0..ROTATION_ROUNDS {
        for group in values.as_chunks_mut::<64>().0 {
            let signs = next_random(&mut state);
            for (bit, value) in group.iter_mut().enumerate() {
                *value = f32::from_bits(value.to_bits() ^ (((signs >> bit) as u32) << 31));
            }
        }
        // The transform needs a power of two, so it alternates between the two ends.
        let start = if round.is_multiple_of(2) { 0 } else { length - window };
        hadamard(&mut values[start..start + window]);
        if window < length {
            let (low, high) = values.split_at_mut(length / 2);
            butterfly(low, high, std::f32::consts::FRAC_1_SQRT_2);
        }
    }
    (norm as f32, values)
}

/// Returns a bit for each of `values`, which is set if it is negative.
fn signs(values: &[f32]) -> impl Iterator<Item = u64> {
    values.as_chunks::<64>().0.iter().map(|group| {
        group.iter().rev().fold(0, |word, value| word << 1 | u64::from(value.is_sign_negative()))
    })
}

fn absolute_sum(values: &[f32]) -> f32 {
    values.iter().fold(0.0, |total, value| total + value.abs())
}

/// Returns the code of `vector`, whose elements must be finite.
pub fn encode(vector: &[f32]) -> Vec<u8> {
    let (norm, values) = rotate(vector);
    let length = values.len() as f32;
    let scale = if norm > 0.0 { 1.0 / absolute_sum(&values) } else { 0.0 };
    let deviation = ((length * scale * scale - 1.0).max(0.0) / (length - 1.0)).sqrt();
    let mut code = Vec::with_capacity(HEADER_BYTES + values.len() / 8);
    code.extend([norm, scale, deviation].into_iter().flat_map(f32::to_le_bytes));
    code.extend(signs(&values).flat_map(u64::to_le_bytes));
    code
}

/// A query vector, prepared for comparison with many codes.
#[derive(Clone, Debug)]
pub struct Estimator {
    metric: Metric,
    norm: f32,
    /// The rotated query is about the sum of these vectors of signs, each times its weight.
    planes: [Vec<u64>; PLANES],
    weights: [f32; PLANES],
    /// The weight of the first plane when it stands for the whole query.
    coarse_weight: f32,
    /// The amount that is added to a coarse estimate of the cosine.
    coarse_margin: f32,
    #[cfg(target_arch = "x86_64")]
    has_popcnt: bool,
}

impl Estimator {
    /// Prepares a search for the vectors that are nearest to `query`.
    pub fn new(metric: Metric, query: &[f32]) -> Estimator {
        let (norm, rotated) = rotate(query);
        let (length, mut residual) = (rotated.len() as f32, rotated.clone());
        let mut weights = [0.0; PLANES];
        let planes = std::array::from_fn(|plane| {
            let (words, weight) = (signs(&residual).collect(), absolute_sum(&residual) / length);
            for value in &mut residual {
                *value -= weight.copysign(*value);
            }
            weights[plane] = weight;
            words
        });
        // The planes add up to a slightly shorter vector, which would bias the estimates.
        let projection = 1.0 - distance::inner_product(&residual, &rotated) as f32;
        Estimator {
            metric,
            norm,
            planes,
            weights: weights.map(|weight| weight / projection),
            coarse_weight: if norm > 0.0 { 1.0 / (weights[0] * length) } else { 0.0 },
            // The variance of the product of two vectors of signs is (π/2)² - 1 per dimension.
            coarse_margin: COARSE_MARGIN * 1.21 / length.sqrt(),
            #[cfg(target_arch = "x86_64")]
            has_popcnt: std::arch::is_x86_feature_detected!("popcnt"),
        }
    }

    /// Returns the value with which [bounds](Estimator::next_within) are compared in place of
    /// `distance`. It is infinite for NaN, which sorts last.
    pub fn rank(&self, distance: f64) -> f32 {
        let rank = if self.metric == Metric::Euclidean { distance * distance } else { distance };
        // Allow for the rounding errors of a bound that is otherwise tight.
        let rank = (rank + rank.abs() * 1e-4) as f32;
        if rank.is_nan() { f32::INFINITY } else { rank }
    }

    /// Advances `entries` past the next one whose bound is at most `limit`, and returns that bound
    /// and entry. Each item of `entries` is a code and the entry that it belongs to.
    ///
    /// The *bound* of a code is very likely at most the [rank](Estimator::rank) of the distance
    /// between its vector and the query. That of the empty code, which stands for NULL, is
    /// infinite.
    #[allow(unsafe_code, reason = "the baseline of x86-64 has no instruction that counts bits")]
    pub fn next_within<'a, T>(
        &self,
        entries: &mut impl Iterator<Item = (&'a [u8], T)>,
        limit: f32,
    ) -> Option<(f32, T)> {
        #[cfg(target_arch = "x86_64")]
        if self.has_popcnt {
            // SAFETY: The processor has the only feature that the function needs.
            return unsafe { self.next_within_by_popcnt(entries, limit) };
        }
        self.portable_next_within(entries, limit)
    }

    #[cfg(target_arch = "x86_64")]
    #[target_feature(enable = "popcnt")]
    fn next_within_by_popcnt<'a, T>(
        &self,
        entries: &mut impl Iterator<Item = (&'a [u8], T)>,
        limit: f32,
    ) -> Option<(f32, T)> {
        self.portable_next_within(entries, limit)
    }

    #[inline(always)]
    fn portable_next_within<'a, T>(
        &self,
        entries: &mut impl Iterator<Item = (&'a [u8], T)>,
        limit: f32,
    ) -> Option<(f32, T)> {
        // A closure would be compiled without the features of the caller. This is compiled with the
        // caller's crate, whose development build would not inline iterator adapters either.
        loop {
            let (code, entry) = entries.next()?;
            let bound = self.bound(code, limit);
            if bound <= limit {
                return Some((bound, entry));
            }
        }
    }

    /// Returns the bound of `code`. A result above `limit` may be too low, but is still above
    /// `limit`.
    #[inline(always)]
    fn bound(&self, code: &[u8], limit: f32) -> f32 {
        let Some((header, signs)) = code.split_first_chunk::<HEADER_BYTES>() else {
            return f32::INFINITY;
        };
        let field = |at: usize| f32::from_le_bytes(header.as_chunks::<4>().0[at]);
        let (norm, scale, deviation) = (field(0), field(1), field(2));
        let signs = signs.as_chunks::<8>().0;
        if signs.len() != self.planes[0].len() {
            // The exact distance raises the error for different dimensions.
            return f32::NEG_INFINITY;
        }
        let first = sign_product(&self.planes[0], signs);
        // This estimates the arcsine of the cosine, which is far too low for opposite vectors.
        let arcsine = (first * self.coarse_weight * scale).max(-1.0);
        let coarse = self.rank_at(arcsine + self.coarse_margin, norm);
        if coarse > limit {
            return coarse;
        }
        let mut product = first * self.weights[0];
        for plane in 1..PLANES {
            product += sign_product(&self.planes[plane], signs) * self.weights[plane];
        }
        coarse.max(self.rank_at(product * scale + MARGIN * deviation, norm))
    }

    /// Returns the rank of a vector with this `norm` whose angle with the query has this `cosine`.
    #[inline(always)]
    fn rank_at(&self, cosine: f32, norm: f32) -> f32 {
        let product = cosine * norm * self.norm;
        let rank = match self.metric {
            Metric::Euclidean => norm * norm + self.norm * self.norm - 2.0 * product,
            Metric::NegativeInnerProduct => -product,
            Metric::Cosine if norm == 0.0 => return f32::INFINITY,
            Metric::Cosine => 1.0 - cosine,
        };
        // Nothing is known after an overflow.
        if rank.is_finite() { rank } else { f32::NEG_INFINITY }
    }
}

/// Returns the inner product of two vectors of signs.
#[inline(always)]
fn sign_product(plane: &[u64], signs: &[[u8; 8]]) -> f32 {
    #[inline(always)]
    fn differences(own: u64, other: [u8; 8]) -> u32 {
        (own ^ u64::from_le_bytes(other)).count_ones()
    }
    let (mut different, mut rest) = (0_u32, (plane, signs));
    // Six words are 384 dimensions, of which most embeddings have a multiple.
    while let ([a, b, c, d, e, f, plane @ ..], [u, v, w, x, y, z, signs @ ..]) = rest {
        let low = differences(*a, *u) + differences(*b, *v) + differences(*c, *w);
        let high = differences(*d, *x) + differences(*e, *y) + differences(*f, *z);
        different = different.wrapping_add(low + high);
        rest = (plane, signs);
    }
    while let ([own, plane @ ..], [other, signs @ ..]) = rest {
        different = different.wrapping_add(differences(*own, *other));
        rest = (plane, signs);
    }
    (plane.len() as i32 * 64 - 2 * different.cast_signed()) as f32
}

#[cfg(test)]
mod tests {
    use super::*;

    fn random_vector(state: &mut u64, dimensions: usize, offset: f32) -> Vec<f32> {
        let mut element = || (next_random(state) % 2_001) as f32 / 1_000.0 - 1.0 + offset;
        (0..dimensions).map(|_| element()).collect()
    }

    #[test]
    fn bounds_are_close_and_rarely_too_high() {
        let mut state = 1;
        for (dimensions, offset) in [(3, 0.0), (384, 0.0), (384, 1.0), (960, 0.0), (1_024, 0.3)] {
            let (mut too_high, mut slack) = (0, 0.0);
            for _ in 0..500 {
                let [row, query] = [(); 2].map(|()| random_vector(&mut state, dimensions, offset));
                let bound = Estimator::new(Metric::Cosine, &query).bound(&encode(&row), f32::MAX);
                let exact = distance::cosine(&row, &query) as f32;
                too_high += usize::from(bound > exact);
                slack += (exact - bound) / 500.0;
            }
            assert!(too_high <= 60 && slack < 0.09, "{dimensions}: {too_high}, {slack}");
        }
    }

    #[test]
    fn extreme_vectors_are_never_excluded_by_mistake() {
        let (zero, huge) = ([0.0, 0.0], [f32::MAX, f32::MAX]);
        for (row, query) in [(zero, zero), (zero, [3.0, 4.0]), (huge, huge), ([3.0, 4.0], zero)] {
            let estimator = Estimator::new(Metric::Euclidean, &query);
            let exact = estimator.rank(distance::squared_euclidean(&row, &query).sqrt());
            assert!(estimator.bound(&encode(&row), f32::MAX) <= exact, "{row:?}, {query:?}");
        }
    }
}
