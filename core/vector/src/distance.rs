//! Exact distances between two vectors of the same length. As in pgvector, sums have single
//! precision.

/// The number of partial sums, which lets the compiler use vector instructions.
const LANES: usize = 16;

/// Returns the sum of `term` over the pairs of elements.
fn sum(a: &[f32], b: &[f32], term: impl Fn(f32, f32) -> f32) -> f32 {
    assert_eq!(a.len(), b.len(), "the vectors have different dimensions");
    let ((a_groups, a_rest), (b_groups, b_rest)) = (a.as_chunks::<LANES>(), b.as_chunks::<LANES>());
    let mut lanes = [0.0_f32; LANES];
    for (a, b) in a_groups.iter().zip(b_groups) {
        for ((lane, a), b) in lanes.iter_mut().zip(a).zip(b) {
            *lane += term(*a, *b);
        }
    }
    let rest = a_rest.iter().zip(b_rest).map(|(a, b)| term(*a, *b));
    lanes.into_iter().chain(rest).fold(0.0, |total, part| total + part)
}

/// Returns the inner product.
#[inline(never)]
pub fn inner_product(a: &[f32], b: &[f32]) -> f64 {
    f64::from(sum(a, b, |a, b| a * b))
}

/// Returns the square of the Euclidean distance.
#[inline(never)]
pub fn squared_euclidean(a: &[f32], b: &[f32]) -> f64 {
    f64::from(sum(a, b, |a, b| (a - b) * (a - b)))
}

/// Returns the sum of the absolute differences.
#[inline(never)]
pub fn taxicab(a: &[f32], b: &[f32]) -> f64 {
    f64::from(sum(a, b, |a, b| (a - b).abs()))
}

/// Returns one minus the cosine of the angle, or NaN if either vector is zero.
#[inline(never)]
pub fn cosine(a: &[f32], b: &[f32]) -> f64 {
    let similarity = inner_product(a, b) / (inner_product(a, a) * inner_product(b, b)).sqrt();
    1.0 - similarity.clamp(-1.0, 1.0)
}

/// Returns the Euclidean norm, which is computed in double precision.
#[inline(never)]
pub fn norm(vector: &[f32]) -> f64 {
    vector.iter().fold(0.0_f64, |total, value| total + f64::from(*value) * f64::from(*value)).sqrt()
}
