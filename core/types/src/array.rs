//! Array values with up to six dimensions.
//!
//! An array is stored as its elements in row-major order, plus the length and the first subscript
//! of each dimension:
//!
//! ```text
//!   {{1,2,3},{4,5,6}}     lengths 2, 3     lower bounds 1, 1     elements 1 2 3 4 5 6
//!   [0:1]={7,8}           length 2         lower bound 0         elements 7 8
//!   {}                    no dimensions                          no elements
//! ```

use std::ops::Deref;
use std::sync::Arc;

use basalt_base::{SqlError, SqlResult, SqlState, limits};

use super::Datum;
use crate::datum::Allocation;

/// The maximum number of array dimensions (PostgreSQL's `MAXDIM`).
pub const DIMENSIONS_MAX: usize = 6;

/// The length and lower bound of each dimension of an array, outermost first. Dereferences to the
/// lengths. An empty array has no dimensions.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct ArrayDims {
    count: usize,
    /// The entries after the first `count` are 0 for the lengths, and 1 for the bounds.
    lengths: [usize; DIMENSIONS_MAX],
    lower_bounds: [i32; DIMENSIONS_MAX],
}

impl Default for ArrayDims {
    fn default() -> ArrayDims {
        ArrayDims { count: 0, lengths: [0; DIMENSIONS_MAX], lower_bounds: [1; DIMENSIONS_MAX] }
    }
}

impl ArrayDims {
    /// Creates dimensions whose subscripts start at 1. If any length is zero, the result has no
    /// dimensions.
    ///
    /// Errors: 54000 if there are too many dimensions or elements.
    pub fn new(lengths: &[usize]) -> SqlResult<ArrayDims> {
        let mut dims = ArrayDims { count: lengths.len(), ..ArrayDims::default() };
        let Some(used) = dims.lengths.get_mut(..lengths.len()) else {
            return Err(too_many_dimensions(lengths.len()));
        };
        used.copy_from_slice(lengths);
        if lengths.contains(&0) {
            return Ok(ArrayDims::default());
        }
        let elements = lengths.iter().try_fold(1usize, |all, length| all.checked_mul(*length));
        check_element_count(elements.unwrap_or(usize::MAX))?;
        Ok(dims)
    }

    /// Returns these dimensions with the given lower `bounds`. Surplus bounds are ignored.
    ///
    /// Errors: 54000 if a subscript would not fit in 32 bits.
    pub fn starting_at(mut self, bounds: &[i32]) -> SqlResult<ArrayDims> {
        for (dimension, bound) in bounds.iter().enumerate().take(self.count) {
            if bound.checked_add(self.lengths[dimension] as i32).is_none() {
                let message = format!("array lower bound is too large: {bound}");
                return Err(SqlError::new(SqlState::ProgramLimitExceeded, message));
            }
            self.lower_bounds[dimension] = *bound;
        }
        Ok(self)
    }

    pub fn lower_bounds(&self) -> &[i32] {
        &self.lower_bounds[..self.count]
    }

    /// Returns whether the subscripts of all dimensions start at 1.
    pub fn starts_at_one(&self) -> bool {
        self.lower_bounds == [1; DIMENSIONS_MAX]
    }

    /// Returns the first and last subscript of the zero-based `dimension`, if it exists.
    pub fn bounds(&self, dimension: usize) -> Option<(i32, i32)> {
        let first = *self.lower_bounds().get(dimension)?;
        Some((first, first + (self.lengths[dimension] as i32 - 1)))
    }

    /// Returns a value that breaks the tie between two arrays with equal elements, as their keys
    /// do.
    pub fn sort_key(self) -> impl Ord {
        (self.count, self.lengths, self.lower_bounds)
    }

    /// Returns the bounds in the form `[0:1][1:3]`.
    pub fn bounds_text(&self) -> String {
        let all = (0..self.count).filter_map(|dimension| self.bounds(dimension));
        all.map(|(first, last)| format!("[{first}:{last}]")).collect()
    }

    /// Returns the dimensions without the first `count`.
    pub fn inner(&self, count: usize) -> ArrayDims {
        let mut inner = ArrayDims { count: self.count.saturating_sub(count), ..Default::default() };
        let kept = self.count - inner.count..self.count;
        inner.lengths[..inner.count].copy_from_slice(&self.lengths[kept.clone()]);
        inner.lower_bounds[..inner.count].copy_from_slice(&self.lower_bounds[kept]);
        inner
    }

    /// Returns these dimensions inside an additional one with `length` entries from `first` on.
    fn nested_in(&self, length: usize, first: i32) -> SqlResult<ArrayDims> {
        ArrayDims::new(&[&[length], &self[..]].concat())?
            .starting_at(&[&[first], self.lower_bounds()].concat())
    }

    /// Returns the dimensions of an array and of its assigned slice after [`Array::with_slice`].
    fn after_assignment(
        &self,
        bounds: &[(Option<i32>, Option<i32>)],
    ) -> SqlResult<(ArrayDims, ArrayDims)> {
        let (mut grown, mut part) = (Vec::new(), Vec::new());
        for dimension in 0..self.count.max(bounds.len()) {
            let (first, last) = bounds.get(dimension).copied().unwrap_or_default();
            let known = self.bounds(dimension).or(first.zip(last));
            let (lower, upper) = known.expect("a new dimension has both bounds");
            let (first, last) = (first.unwrap_or(lower), last.unwrap_or(upper));
            if first > last {
                return Err(subscript_error("upper bound cannot be less than lower bound"));
            }
            if self.count > 1 && (first < lower || last > upper) {
                return Err(subscript_error("array subscript out of range"));
            }
            grown.push((first.min(lower), last.max(upper)));
            part.push((first, last));
        }
        Ok((ArrayDims::from_bounds(&grown)?, ArrayDims::from_bounds(&part)?))
    }

    /// Creates dimensions from their first and last subscripts, none of which may be inverted.
    ///
    /// Errors: as [`ArrayDims::new`] and [`ArrayDims::starting_at`].
    pub fn from_bounds(bounds: &[(i32, i32)]) -> SqlResult<ArrayDims> {
        let (lengths, lower_bounds): (Vec<usize>, Vec<i32>) =
            bounds.iter().map(|(first, last)| (last.abs_diff(*first) as usize + 1, *first)).unzip();
        ArrayDims::new(&lengths)?.starting_at(&lower_bounds)
    }

    /// Returns the total number of elements.
    pub fn element_count(&self) -> usize {
        if self.is_empty() { 0 } else { self.iter().product() }
    }

    /// Returns the distance, in elements, between consecutive subscripts of the zero-based
    /// `dimension`.
    fn stride(&self, dimension: usize) -> usize {
        self[dimension + 1..].iter().product()
    }
}

impl Deref for ArrayDims {
    type Target = [usize];

    fn deref(&self) -> &[usize] {
        &self.lengths[..self.count]
    }
}

/// Returns the error (54000) for an array with more than [`DIMENSIONS_MAX`] dimensions.
pub fn too_many_dimensions(dimensions: usize) -> SqlError {
    let message = format!(
        "number of array dimensions ({dimensions}) exceeds the maximum allowed ({DIMENSIONS_MAX})"
    );
    SqlError::new(SqlState::ProgramLimitExceeded, message)
}

/// Checks an element count against the array size limit. Errors: 54000.
pub fn check_element_count(elements: usize) -> SqlResult<()> {
    if elements <= limits::ARRAY_ELEMENTS_MAX { Ok(()) } else { Err(too_many_elements()) }
}

/// The bytes by which the elements of a new array exceed their sources. A check of the finished
/// array would be too late, because each element can be thousands of times larger than its source.
#[derive(Default)]
pub(crate) struct Growth(usize);

impl Growth {
    /// Counts and returns `element`, which was made from `source_bytes`. Fails with 54000 if the
    /// total exceeds the size limit of a value.
    #[inline]
    pub fn add(&mut self, source_bytes: usize, element: Datum) -> SqlResult<Datum> {
        self.0 += element.nested_bytes().saturating_sub(source_bytes);
        check_bytes(self.0).map(|()| element)
    }
}

/// Returns the error (54000) for an array that exceeds the size limit.
pub fn too_many_elements() -> SqlError {
    let message =
        format!("array size exceeds the maximum allowed ({})", limits::ARRAY_ELEMENTS_MAX);
    SqlError::new(SqlState::ProgramLimitExceeded, message)
}

/// An array value that is cheap to clone. Dereferences to all of its elements in
/// row-major order.
#[derive(Clone, Debug)]
pub struct Array(ArrayRepr);

#[derive(Clone, Debug)]
enum ArrayRepr {
    /// An empty array, or a one-dimensional one whose subscripts start at 1.
    List(Arc<[Datum]>),
    /// Any other array, or a list whose elements have been [assigned](Array::set_element).
    Shaped(Arc<ShapedArray>),
}

#[derive(Clone, Debug)]
struct ShapedArray {
    lengths: ArrayDims,
    elements: Vec<Datum>,
    /// The sums of [`Datum::memory_bytes`] and of [`Datum::nested_bytes`] over the elements.
    memory_bytes: usize,
    data_bytes: usize,
}

impl ShapedArray {
    fn new(lengths: ArrayDims, elements: Vec<Datum>) -> Arc<ShapedArray> {
        let memory_bytes = elements.iter().map(Datum::memory_bytes).sum();
        let data_bytes = elements.iter().map(Datum::nested_bytes).sum();
        Arc::new(ShapedArray { lengths, elements, memory_bytes, data_bytes })
    }
}

impl PartialEq for Array {
    fn eq(&self, other: &Array) -> bool {
        self[..] == other[..]
            && (self.is_list() && other.is_list() || self.lengths() == other.lengths())
    }
}

/// Fails with 54000 if a value of this many `bytes` exceeds the size limit.
fn check_bytes(bytes: usize) -> SqlResult<()> {
    if bytes > limits::VALUE_BYTES_MAX {
        return Err(SqlError::new(SqlState::ProgramLimitExceeded, "requested length too large"));
    }
    Ok(())
}

impl Deref for Array {
    type Target = [Datum];

    fn deref(&self) -> &[Datum] {
        match &self.0 {
            ArrayRepr::List(elements) => elements,
            ArrayRepr::Shaped(shaped) => &shaped.elements,
        }
    }
}

impl From<Vec<Datum>> for Array {
    fn from(elements: Vec<Datum>) -> Array {
        Array(ArrayRepr::List(elements.into()))
    }
}

impl From<&[Datum]> for Array {
    fn from(elements: &[Datum]) -> Array {
        Array(ArrayRepr::List(elements.into()))
    }
}

impl<const N: usize> From<[Datum; N]> for Array {
    fn from(elements: [Datum; N]) -> Array {
        Array(ArrayRepr::List(elements.into()))
    }
}

impl FromIterator<Datum> for Array {
    fn from_iter<I: IntoIterator<Item = Datum>>(elements: I) -> Array {
        Array(ArrayRepr::List(elements.into_iter().collect()))
    }
}

impl Array {
    pub(crate) fn allocation(&self) -> Allocation {
        match &self.0 {
            ArrayRepr::List(elements) => Allocation::of(elements),
            ArrayRepr::Shaped(array) => Allocation::of(array),
        }
    }

    /// Creates an array from elements in row-major order. Panics if their number does not match
    /// `lengths`.
    pub fn new(lengths: ArrayDims, elements: Vec<Datum>) -> Array {
        assert_eq!(lengths.element_count(), elements.len(), "elements of an array of {lengths:?}");
        match lengths.len() {
            0 | 1 if lengths.starts_at_one() => Array(ArrayRepr::List(elements.into())),
            _ => Array(ArrayRepr::Shaped(ShapedArray::new(lengths, elements))),
        }
    }

    /// Returns the sum of [`Datum::memory_bytes`] over the elements.
    pub(crate) fn memory_bytes(&self) -> usize {
        match &self.0 {
            ArrayRepr::List(elements) => elements.iter().map(Datum::memory_bytes).sum(),
            ArrayRepr::Shaped(shaped) => shaped.memory_bytes,
        }
    }

    /// Returns the sum of [`Datum::nested_bytes`] over the elements.
    pub(crate) fn data_bytes(&self) -> usize {
        match &self.0 {
            ArrayRepr::List(elements) => elements.iter().map(Datum::nested_bytes).sum(),
            ArrayRepr::Shaped(shaped) => shaped.data_bytes,
        }
    }

    pub fn lengths(&self) -> ArrayDims {
        match &self.0 {
            ArrayRepr::List(elements) if elements.is_empty() => ArrayDims::default(),
            ArrayRepr::List(elements) => {
                let mut dims = ArrayDims { count: 1, ..ArrayDims::default() };
                dims.lengths[0] = elements.len();
                dims
            }
            ArrayRepr::Shaped(shaped) => shaped.lengths,
        }
    }

    /// Returns whether the array has more than one dimension.
    pub fn is_multidimensional(&self) -> bool {
        matches!(&self.0, ArrayRepr::Shaped(shaped) if shaped.lengths.len() > 1)
    }

    /// Returns whether the elements alone determine the array, because it has at most one
    /// dimension, whose subscripts start at 1.
    pub fn is_list(&self) -> bool {
        match &self.0 {
            ArrayRepr::List(_) => true,
            ArrayRepr::Shaped(shaped) => {
                shaped.lengths.len() == 1 && shaped.lengths.starts_at_one()
            }
        }
    }

    /// Returns the first subscript of the outermost dimension, or 1 for an empty array.
    pub fn first_subscript(&self) -> i32 {
        match &self.0 {
            ArrayRepr::List(_) => 1,
            ArrayRepr::Shaped(shaped) => shaped.lengths.lower_bounds[0],
        }
    }

    /// Returns a one-dimensional array of `elements` with the first subscript of this one.
    ///
    /// Errors: 54000 if the result is too large.
    pub fn with_elements(&self, elements: Vec<Datum>) -> SqlResult<Array> {
        let lengths = ArrayDims::new(&[elements.len()])?.starting_at(&[self.first_subscript()])?;
        Ok(Array::new(lengths, elements))
    }

    /// Applies `transform` to each element and returns an array of the same shape.
    ///
    /// Fails with 54000 as soon as the elements have grown by more than the size limit of a value.
    pub fn map(&self, mut transform: impl FnMut(&Datum) -> SqlResult<Datum>) -> SqlResult<Array> {
        let mut elements = Vec::with_capacity(self.len());
        let mut growth = Growth::default();
        for old in self.iter() {
            elements.push(growth.add(old.nested_bytes(), transform(old)?)?);
        }
        Ok(Array::new(self.lengths(), elements))
    }

    /// Returns the element at `subscripts`, or `None` if a subscript is out of range
    /// or their number differs from the number of dimensions.
    pub fn get_at(&self, subscripts: &[i32]) -> Option<&Datum> {
        self.offset_of(subscripts).map(|at| &self[at])
    }

    /// Returns the position in row-major order of the element at `subscripts`, if there is one.
    fn offset_of(&self, subscripts: &[i32]) -> Option<usize> {
        let lengths = self.lengths();
        if subscripts.len() != lengths.len() {
            return None;
        }
        let mut at = 0;
        for (dimension, subscript) in subscripts.iter().enumerate() {
            let index =
                usize::try_from(subscript.checked_sub(lengths.lower_bounds[dimension])?).ok()?;
            if index >= lengths[dimension] {
                return None;
            }
            at += index * lengths.stride(dimension);
        }
        (at < self.len()).then_some(at)
    }

    /// Returns the array slice `a[first:last]...`. `bounds` holds inclusive bounds for
    /// the leading dimensions and is clamped to the array. The remaining dimensions are included in
    /// full. The result is empty if the bounds select no element, and its subscripts start at 1.
    pub fn slice(&self, bounds: &[(i32, i32)]) -> Array {
        let (whole, mut starts) = (self.lengths(), [0; DIMENSIONS_MAX]);
        let mut lengths = ArrayDims { lower_bounds: [1; DIMENSIONS_MAX], ..whole };
        for (dimension, (first, last)) in bounds.iter().enumerate() {
            let Some((lower, upper)) = whole.bounds(dimension) else { return Array::from([]) };
            let (first, last) = (lower.max(*first), upper.min(*last));
            if first > last {
                return Array::from([]);
            }
            starts[dimension] = first.abs_diff(lower) as usize;
            lengths.lengths[dimension] = last.abs_diff(first) as usize + 1;
        }
        let elements = slice_offsets(&whole, &starts, &lengths).map(|offset| self[offset].clone());
        Array::new(lengths, elements.collect())
    }

    /// Returns a copy with the element at `subscripts` replaced. A one-dimensional
    /// array is extended with NULLs as needed.
    ///
    /// Errors: 2202E if the number of subscripts is wrong or a subscript of a multidimensional
    /// array is out of range, 54000 if the result is too large.
    pub fn with_element(&self, subscripts: &[i32], element: Datum) -> SqlResult<Array> {
        if !self.is_empty() && subscripts.len() != self.lengths().len() {
            return Err(subscript_error("wrong number of array subscripts"));
        }
        let bounds: Vec<_> = subscripts.iter().map(|at| (Some(*at), Some(*at))).collect();
        self.with_slice(&bounds, &[element])
    }

    /// Like [`Array::with_element`], but changes the array itself. That takes amortized constant
    /// time unless another value shares the elements, or the array grows at its start.
    ///
    /// Errors: as [`Array::with_element`]. The array then keeps its value.
    pub fn set_element(&mut self, subscripts: &[i32], element: Datum) -> SqlResult<()> {
        let first = match &self.0 {
            ArrayRepr::List(elements) => (!elements.is_empty()).then_some(1),
            ArrayRepr::Shaped(shaped) => {
                (shaped.lengths.count == 1).then_some(shaped.lengths.lower_bounds[0])
            }
        };
        let at = match (subscripts, first) {
            // The bound after the last subscript must fit in 32 bits.
            (&[subscript], Some(first)) if (first..i32::MAX).contains(&subscript) => {
                Some(subscript.abs_diff(first) as usize)
            }
            _ => self.offset_of(subscripts),
        };
        let Some(at) = at else {
            let changed = self.with_element(subscripts, element)?;
            check_bytes(changed.data_bytes())?;
            *self = changed;
            return Ok(());
        };
        check_element_count(at + 1)?;
        if let ArrayRepr::List(elements) = &self.0 {
            self.0 = ArrayRepr::Shaped(ShapedArray::new(self.lengths(), elements.to_vec()));
        }
        let ArrayRepr::Shaped(shaped) = &mut self.0 else { unreachable!("the list was converted") };
        let added = (at + 1).saturating_sub(shaped.elements.len());
        let replaced = shaped.elements.get(at).unwrap_or(&Datum::Null);
        let memory_bytes =
            shaped.memory_bytes + added * size_of::<Datum>() + element.memory_bytes()
                - replaced.memory_bytes();
        let data_bytes =
            shaped.data_bytes + added + element.nested_bytes() - replaced.nested_bytes();
        check_bytes(data_bytes)?;
        let shaped = Arc::make_mut(shaped);
        if added == 0 {
            shaped.elements[at] = element;
        } else {
            // Only an array of one dimension grows.
            shaped.elements.extend((1..added).map(|_| Datum::Null));
            shaped.elements.push(element);
            shaped.lengths.lengths[0] = at + 1;
        }
        (shaped.memory_bytes, shaped.data_bytes) = (memory_bytes, data_bytes);
        Ok(())
    }

    /// Returns a copy with the slice at the inclusive `bounds` replaced by `values`. An
    /// omitted bound defaults to the bound of its dimension, and surplus values are ignored. A
    /// one-dimensional array is extended with NULLs as needed.
    ///
    /// Errors: as [`Array::with_element`], and 2202E if there are too few values.
    pub fn with_slice(
        &self,
        bounds: &[(Option<i32>, Option<i32>)],
        values: &[Datum],
    ) -> SqlResult<Array> {
        let whole = self.lengths();
        if whole.is_empty() && bounds.iter().any(|(first, last)| first.is_none() || last.is_none())
        {
            let detail = "When assigning to a slice of an empty array value, slice boundaries must be fully specified.";
            return Err(subscript_error("array slice subscript must provide both boundaries")
                .with_detail(detail));
        }
        if !whole.is_empty() && bounds.len() > whole.len() {
            return Err(subscript_error("wrong number of array subscripts"));
        }
        let (grown, part) = whole.after_assignment(bounds)?;
        let Some(values) = values.get(..part.element_count()) else {
            return Err(subscript_error("source array too small"));
        };
        let start_of = |dims: &ArrayDims, dimension: usize| {
            dims.lower_bounds[dimension].abs_diff(grown.lower_bounds[dimension]) as usize
        };
        let starts = std::array::from_fn(|dimension| start_of(&part, dimension));
        let mut elements = vec![Datum::Null; if self.is_empty() { 0 } else { start_of(&whole, 0) }];
        elements.extend_from_slice(self);
        elements.resize(grown.element_count(), Datum::Null);
        for (offset, value) in slice_offsets(&grown, &starts, &part).zip(values) {
            elements[offset] = value.clone();
        }
        Ok(Array::new(grown, elements))
    }

    /// Combines arrays into one array with an additional outermost dimension. Returns `None` if
    /// their dimensions differ.
    ///
    /// Errors: 54000 if the result is too large.
    pub fn stack<'a>(parts: impl Iterator<Item = &'a Array>) -> SqlResult<Option<Array>> {
        let (mut count, mut inner, mut elements) = (0, None, Vec::new());
        for part in parts {
            if *inner.get_or_insert(part.lengths()) != part.lengths() {
                return Ok(None);
            }
            count += 1;
            check_element_count(elements.len() + part.len())?;
            elements.extend_from_slice(part);
        }
        let inner = inner.unwrap_or_default();
        if elements.is_empty() {
            return Ok(Some(Array::from([])));
        }
        Ok(Some(Array::new(inner.nested_in(count, 1)?, elements)))
    }

    /// Returns the subarrays along the outermost dimension. Yields nothing unless the array is
    /// multidimensional.
    pub fn subarrays(&self) -> impl Iterator<Item = Array> {
        let lengths = self.lengths().inner(1);
        let elements = if self.is_multidimensional() { &self[..] } else { &[] };
        elements
            .chunks(lengths.element_count().max(1))
            .map(move |elements| Array::new(lengths, elements.to_vec()))
    }

    /// Implements `left || right`. The operands must have the same number of dimensions, or one
    /// must have the shape of a subarray of the other.
    ///
    /// Errors: 2202E for incompatible dimensions, 54000 if the result is too large.
    pub fn concat(left: &Array, right: &Array) -> SqlResult<Array> {
        let (a, b) = (left.lengths(), right.lengths());
        if a.is_empty() || b.is_empty() {
            return Ok(if a.is_empty() { right } else { left }.clone());
        }
        let (outer, fits) = match a.len() as i32 - b.len() as i32 {
            0 => (a[0] + b[0], a.inner(1) == b.inner(1)),
            1 => (a[0] + 1, a.inner(1) == b),
            -1 => (b[0] + 1, a == b.inner(1)),
            _ => {
                let detail = format!(
                    "Arrays of {} and {} dimensions are not compatible for concatenation.",
                    a.len(),
                    b.len()
                );
                return Err(incompatible(detail));
            }
        };
        if !fits {
            let same = a.len() == b.len();
            let subject = if same { "element dimensions" } else { "dimensions" };
            let detail =
                format!("Arrays with differing {subject} are not compatible for concatenation.");
            return Err(incompatible(detail));
        }
        let deeper = if a.len() >= b.len() { a } else { b };
        let lengths = deeper.inner(1).nested_in(outer, deeper.lower_bounds[0])?;
        Ok(Array::new(lengths, left.iter().chain(right.iter()).cloned().collect()))
    }

    /// Yields each element with the number of brackets that open before it and close after it in
    /// the text format.
    pub fn bracketed(&self) -> impl Iterator<Item = (usize, &Datum, usize)> {
        let lengths = self.lengths();
        let edges = move |nth: usize| {
            let is_edge = |dimension: &usize| {
                nth.is_multiple_of(lengths[*dimension] * lengths.stride(*dimension))
            };
            (0..lengths.len()).filter(is_edge).count()
        };
        self.iter().enumerate().map(move |(nth, value)| (edges(nth), value, edges(nth + 1)))
    }
}

/// Returns the row-major offsets, in an array with dimensions `whole`, of the elements of a slice
/// with dimensions `part` that starts at the zero-based subscripts `starts`.
fn slice_offsets(
    whole: &ArrayDims,
    starts: &[usize; DIMENSIONS_MAX],
    part: &ArrayDims,
) -> impl Iterator<Item = usize> {
    let (whole, starts, part) = (*whole, *starts, *part);
    let offset = move |nth: usize| -> usize {
        let of = |dimension: usize| {
            let index = nth / part.stride(dimension) % part[dimension];
            (starts[dimension] + index) * whole.stride(dimension)
        };
        (0..part.len()).map(of).sum()
    };
    (0..part.element_count()).map(offset)
}

/// Returns an `array_subscript_error` (2202E).
fn subscript_error(message: &str) -> SqlError {
    SqlError::new(SqlState::ArraySubscriptError, message)
}

fn incompatible(detail: String) -> SqlError {
    SqlError::new(SqlState::ArraySubscriptError, "cannot concatenate incompatible arrays")
        .with_detail(detail)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    /// Returns an array with the given dimensions and the elements 1, 2, 3 and so on.
    fn numbered(lengths: &[usize]) -> Array {
        let lengths = ArrayDims::new(lengths).unwrap();
        Array::new(lengths, (1..=lengths.element_count()).map(|n| Datum::Int4(n as i32)).collect())
    }

    fn text(array: &Array) -> String {
        crate::text_format::to_string(crate::SqlType::Int4Array, &Datum::Array(array.clone()))
    }

    #[test]
    fn an_array_is_no_larger_than_a_slice() {
        assert_eq!(size_of::<Array>(), size_of::<Arc<[Datum]>>());
    }

    #[test]
    fn subscripts_and_slices() {
        let cube = numbered(&[2, 2, 3]);
        assert_eq!(text(&cube), "{{{1,2,3},{4,5,6}},{{7,8,9},{10,11,12}}}");
        assert_eq!(text(&cube.slice(&[(2, 9), (0, 1)])), "{{{7,8,9}}}");
        assert_eq!(text(&cube.slice(&[(1, 2), (2, 2), (2, 3)])), "{{{5,6}},{{11,12}}}");
        assert_eq!(text(&cube.slice(&[(2, 1)])), "{}");
        assert_eq!(cube.get_at(&[2, 1, 3]), Some(&Datum::Int4(9)));
        let changed = cube.with_slice(&[(Some(2), None), (Some(1), Some(1))], &numbered(&[4]));
        assert_eq!(text(&changed.unwrap()), "{{{1,2,3},{4,5,6}},{{1,2,3},{10,11,12}}}");
        for outside in [&[2, 1][..], &[2, 1, 4], &[0, 1, 1], &[1, 1, i32::MIN]] {
            assert_eq!(cube.get_at(outside), None);
        }
    }

    proptest! {
        /// Checks that stacking arrays along a new dimension is consistent with `subarrays`,
        /// `slice` and `concat`.
        #[test]
        fn stack_round_trips_through_subarrays(lengths in prop::collection::vec(1..4usize, 1..5), count in 1..4usize) {
            let part = numbered(&lengths);
            let whole = Array::stack((0..count).map(|_| &part)).unwrap().unwrap();
            prop_assert_eq!(whole.lengths().len(), lengths.len() + 1);
            prop_assert!(whole.subarrays().count() == count && whole.subarrays().all(|one| one == part));
            let one = Array::stack([&part].into_iter()).unwrap().unwrap();
            let mut joined = Array::from([]);
            for nth in 1..=count as i32 {
                prop_assert_eq!(&whole.slice(&[(nth, nth)]), &one);
                joined = Array::concat(&joined, &one).unwrap();
            }
            prop_assert_eq!(&joined, &whole);
            prop_assert_eq!(Array::concat(&whole, &part).unwrap().lengths()[0], count + 1);
        }
    }
}
