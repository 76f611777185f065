//! The specialization of aggregates for an argument type.
//!
//! Plans and accumulators need the actual types of an aggregate's arguments, state and result. A
//! call of a polymorphic aggregate, or of any aggregate over strings with a collation, therefore
//! uses a copy of the table entry that has these types.

use std::sync::Arc;

use basalt_types::{SqlType, memcomparable};

use crate::Entry;
use crate::aggregate::Aggregate;

impl Aggregate {
    /// Returns the version of this entry for a call with arguments of the types `given`, or `None`
    /// if they do not match its polymorphic argument.
    pub(crate) fn for_arguments(&'static self, given: &[SqlType]) -> Option<Entry<Aggregate>> {
        let mut pairs = self.args.iter().zip(given);
        let input = pairs.find(|(declared, given)| {
            declared.is_polymorphic() || declared.collated_like(**given) != **declared
        });
        input.map_or(Some(self.into()), |(_, input)| self.specialize(*input))
    }

    /// Returns a copy of this entry whose polymorphic argument has the type `input`, and whose
    /// strings have its collation. Returns `None` if the argument does not accept that type.
    pub fn specialize(&self, input: SqlType) -> Option<Entry<Aggregate>> {
        let args = self.args.iter().map(|declared| self.argument_for(*declared, input));
        let args = args.collect::<Option<Vec<SqlType>>>()?;
        let last = *args.last()?;
        let result = match self.result {
            SqlType::AnyArray if last.element().is_none() => last.array()?,
            SqlType::AnyMultirange if last.is_user_range() => return None,
            SqlType::AnyMultirange => last.range_family()?.multirange,
            declared if declared.is_polymorphic() => last,
            declared => declared.collated_like(input),
        };
        Some(Entry::Made(Arc::new(self.with_types(input, args, result))))
    }

    fn argument_for(&self, declared: SqlType, input: SqlType) -> Option<SqlType> {
        let is_accepted = match declared {
            _ if input == SqlType::Unknown => false,
            // A vector is aggregated as an array.
            SqlType::AnyArray => {
                let has_order =
                    self.min_max_ordering().is_none() || memcomparable::is_orderable(input);
                return input.element().filter(|_| has_order)?.array();
            }
            SqlType::AnyNonArray if input.element().is_some() => false,
            // An anonymous row becomes an element of `record[]`.
            SqlType::AnyNonArray => return input.array()?.element(),
            SqlType::AnyElement => true,
            SqlType::AnyEnum => matches!(input, SqlType::Enum(_)),
            SqlType::AnyRange | SqlType::AnyMultirange => {
                input.range_family()?.resolve(declared) == input
            }
            _ => return Some(declared.collated_like(input)),
        };
        is_accepted.then_some(input)
    }
}
