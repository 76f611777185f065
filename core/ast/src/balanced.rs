//! Balanced trees, which keep the depth of a long list logarithmic.

/// Combines the neighbors among `items` in pairs until one remains, and returns it. The order of
/// the items is preserved.
///
/// # Errors
/// The first error of `combine`.
///
/// # Panics
/// If there are no items.
pub fn balanced<T, E>(
    mut items: Vec<T>,
    mut combine: impl FnMut(T, T) -> Result<T, E>,
) -> Result<T, E> {
    while items.len() > 1 {
        let mut rest = std::mem::take(&mut items).into_iter();
        while let Some(left) = rest.next() {
            items.push(match rest.next() {
                Some(right) => combine(left, right)?,
                None => left,
            });
        }
    }
    Ok(items.pop().expect("a list has an item"))
}
