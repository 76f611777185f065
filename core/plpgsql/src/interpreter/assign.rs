//! Casts, and assignments to variables, their fields and their elements.

use basalt_base::{SqlError, SqlResult, SqlState};
use basalt_expr::{CastContext, ExprBuilder, cast, step_budget};
use basalt_types::collation::Collation;
use basalt_types::composite::{CompositeField, CompositeType};
use basalt_types::{Array, Datum, SqlType, stored_name, text_format, typmod};

use super::Interpreter;
use crate::ast::{Selector, Slot, Sql, Subscript, Target, TypeSpec};
use crate::large_values::{LARGE_BYTES, LargeValues};
use crate::value::{Type, Value};

impl Interpreter<'_> {
    /// Determines the type of a variable whose block is being entered, and sets it to NULL.
    pub(super) fn reset_variable(&mut self, slot: Slot) -> SqlResult<()> {
        let program = self.program;
        self.types[slot] = self.resolve_type(&program.variables[slot].ty)?;
        self.values[slot] = Value::null(self.types[slot].ty);
        Ok(())
    }

    fn resolve_type(&mut self, spec: &TypeSpec) -> SqlResult<Type> {
        Ok(match spec {
            TypeSpec::Known(ty) => (*ty).into(),
            TypeSpec::SameAs(other, None) => self.types[*other].clone(),
            TypeSpec::SameAs(other, Some(name)) => {
                let found = self.values[*other].position_of(name);
                let (row, at) = found.ok_or_else(|| self.missing_field(*other, name))?;
                self.field_type(row, at)?
            }
            TypeSpec::Query(sql) => {
                let mut named = self.column_type(sql)?;
                if self.collation.is_some() {
                    named.ty = named.ty.with_collation(self.collation);
                }
                named
            }
            TypeSpec::Column(table, name) => match self.column_type(table)?.ty {
                SqlType::Composite(row) => {
                    let at = row.shape().fields.iter().position(|field| field.name == *name);
                    let missing = || {
                        SqlError::new(
                            SqlState::UndefinedColumn,
                            format!("column \"{name}\" does not exist"),
                        )
                    };
                    self.field_type(row, at.ok_or_else(missing)?)?
                }
                _ => return Err(SqlError::internal("the type of a table is not a row")),
            },
            TypeSpec::Collated(base, sql) => {
                let mut base = self.resolve_type(base)?;
                let collation = self.column_type(sql)?.ty.collation();
                let collation = collation.unwrap_or_else(Collation::database_default);
                base.ty = ExprBuilder::collated_type(base.ty, collation)?;
                base
            }
        })
    }

    /// Returns the type of the only column of the query `sql`.
    fn column_type(&mut self, sql: &Sql) -> SqlResult<Type> {
        let prepared = self.bind(sql, None)?.plan.prepared.clone();
        let column = prepared.columns.iter().flatten().next();
        let (ty, typmod) = column.map_or((SqlType::Text, -1), |of| (of.ty, of.typmod));
        // The fields of a row are assigned one by one, so the row cannot be checked as a whole.
        let is_domain = prepared.checks_domain() && !ty.is_row();
        Ok(Type { ty, typmod, domain: is_domain.then_some(prepared) })
    }

    /// Returns the type of the field `at` of `row`, with its domain.
    fn field_type(&mut self, row: CompositeType, at: usize) -> SqlResult<Type> {
        let CompositeField { ty, typmod, .. } = &row.shape().fields[at];
        let domain = match self.sql_runner.field_domain(row, at) {
            Some(domain) => Some(self.sql_runner.prepare(&format!("SELECT $1::{domain}"), &[*ty])?),
            None => None,
        };
        Ok(Type { ty: *ty, typmod: *typmod, domain })
    }

    /// Converts `value` with an assignment cast if there is one, and otherwise through its text.
    #[inline(always)]
    pub(super) fn cast(&mut self, value: Value, to: &Type) -> SqlResult<Value> {
        match value {
            Value::Plain(from, datum)
                if from == to.ty
                    && to.typmod < 0
                    && to.domain.is_none()
                    && !matches!(datum, Datum::Record(_)) =>
            {
                Ok(Value::Plain(to.ty, datum))
            }
            value => self.cast_or_check(value, to),
        }
    }

    /// Implements [`Interpreter::cast`] for a value that needs a conversion or a check.
    fn cast_or_check(&mut self, value: Value, to: &Type) -> SqlResult<Value> {
        let datum = match (value, to.ty) {
            (value, SqlType::Unknown) => return value.expanded(),
            (value, ty) if value.is_null() && to.domain.is_none() => return Ok(Value::null(ty)),
            (value, SqlType::Record) if value.ty().is_row() => return value.expanded(),
            (value, SqlType::Composite(row)) if value.ty().is_row() => {
                return self.cast_row(value, row);
            }
            (Value::Plain(from, datum), ty)
                if from.uncollated() == ty.uncollated() || datum.is_null() =>
            {
                datum
            }
            (value, SqlType::Composite(row)) => {
                let parsed = Value::Plain(to.ty, self.convert(&value, to.ty)?);
                return self.cast_fields(parsed, row);
            }
            (value, ty) => self.convert(&value, ty)?,
        };
        let datum =
            if to.typmod < 0 { datum } else { typmod::apply(to.ty, to.typmod, datum, false)? };
        match &to.domain {
            Some(check) => Ok(Value::Plain(to.ty, self.evaluate_prepared(check, &[datum])?)),
            None => Value::Plain(to.ty, datum).expanded(),
        }
    }

    fn convert(&mut self, value: &Value, to: SqlType) -> SqlResult<Datum> {
        let (from, datum) = (value.ty(), value.to_datum());
        step_budget::check_size(&datum)?;
        if to.element().unwrap_or(to).is_oid_alias() || self.sql_runner.has_user_cast(from, to) {
            // A user-defined cast, or one to a type such as `regclass`, needs the catalog, so it
            // runs as a query.
            let query = format!("SELECT $1::{}", stored_name::type_name(to.uncollated(), -1));
            let prepared = self.sql_runner.prepare(&query, &[from])?;
            return self.evaluate_prepared(&prepared, &[datum]);
        }
        let context = self.sql_runner.text_context();
        if cast::can_coerce(from, to, CastContext::Assignment) {
            return cast::convert(datum, from, to, &context);
        }
        text_format::parse_in(
            to,
            -1,
            &text_format::to_string_in(from, &datum, context.style),
            &context,
        )
    }

    /// Converts a row field by field. Surplus fields are dropped, and missing ones become NULL.
    fn cast_row(&mut self, value: Value, to: CompositeType) -> SqlResult<Value> {
        match value.expanded()? {
            Value::Row(from, fields, _) if !from.is_identical(to) => {
                self.cast_fields(Value::row(from, fields), to)
            }
            same => Ok(same),
        }
    }

    fn cast_fields(&mut self, row: Value, to: CompositeType) -> SqlResult<Value> {
        let Value::Row(from, fields, _) = row.expanded()? else {
            return Ok(Value::null(SqlType::Composite(to)));
        };
        let (from_shape, to_shape) = (from.shape(), to.try_shape()?);
        let mut given = from_shape.fields.iter().zip(fields);
        let mut converted = Vec::with_capacity(to_shape.fields.len());
        for (at, field) in to_shape.fields.iter().enumerate() {
            let value = given.next().map(|(of, datum)| Value::Plain(of.ty, datum));
            let value = value.unwrap_or(Value::null(field.ty));
            let ty = self.field_type(to, at)?;
            converted.push(self.cast(value, &ty)?.into_datum());
        }
        Ok(Value::row(to, converted))
    }

    /// Returns the text of `value` as the client would see it, or `None` for NULL.
    pub(super) fn output(&self, value: &Value) -> SqlResult<Option<String>> {
        let (datum, style) = (value.to_datum(), self.sql_runner.text_context().style);
        step_budget::check_size(&datum)?;
        Ok((!datum.is_null()).then(|| text_format::to_string_in(value.ty(), &datum, style)))
    }

    pub(super) fn assign_variable(&mut self, slot: Slot, value: Value) -> SqlResult<()> {
        let (ty, variable) = (self.types[slot].clone(), &self.program.variables[slot]);
        if ty.ty == SqlType::Record && !value.is_null() && !value.ty().is_row() {
            let message = "input of anonymous composite types is not implemented";
            return Err(SqlError::new(SqlState::FeatureNotSupported, message));
        }
        let value = self.cast(value, &ty)?;
        if value.is_null() && variable.is_not_null {
            let name = &variable.name;
            let message =
                format!("null value cannot be assigned to variable \"{name}\" declared NOT NULL");
            return Err(SqlError::new(SqlState::NullValueNotAllowed, message));
        }
        self.set_value(slot, value)
    }

    /// Stores `value` in a variable as it is, and charges its memory.
    #[inline(always)]
    pub(super) fn set_value(&mut self, slot: Slot, value: Value) -> SqlResult<()> {
        self.values[slot] = value;
        match &self.values[slot] {
            Value::Plain(_, datum) => self.charge_memory(datum),
            Value::Row(_, fields, _) => {
                fields.iter().try_for_each(|field| self.charge_memory(field))
            }
        }
    }

    #[inline(always)]
    fn charge_memory(&self, datum: &Datum) -> SqlResult<()> {
        let bytes = datum.memory_bytes();
        if bytes < LARGE_BYTES {
            return Ok(());
        }
        let mut account = self.trace.outermost().large_values.borrow_mut();
        let new_account = || Box::new(LargeValues::new(self.sql_runner.memory()));
        account.get_or_insert_with(new_account).add(datum, bytes)
    }

    pub(super) fn assign(&mut self, target: &Target, value: Value) -> SqlResult<()> {
        let Target { slot, path } = target;
        let current = &self.values[*slot];
        if let Some(Selector::Field(name)) = path.first() {
            let (row, at) =
                current.position_of(name).ok_or_else(|| self.missing_field(*slot, name))?;
            // The common case of `NEW.column := …` does not copy the row.
            if let (Value::Row(..), [_]) = (current, path.as_slice()) {
                let ty = self.field_type(row, at)?;
                let datum = self.cast(value, &ty)?.into_datum();
                if let Value::Row(_, fields, _) = &mut self.values[*slot] {
                    fields[at] = datum.clone();
                }
                return self.charge_memory(&datum);
            }
        }
        if let ([Selector::Subscripts(subscripts)], Value::Plain(ty, Datum::Array(_))) =
            (path.as_slice(), &self.values[*slot])
            && let (Some(ty), None) = (ty.element(), &self.types[*slot].domain)
            && !subscripts.iter().any(|subscript| subscript.is_slice)
        {
            let element = Type { ty, typmod: self.types[*slot].typmod, domain: None };
            return self.assign_element(*slot, &element, subscripts, value);
        }
        let value =
            if path.is_empty() { value } else { self.replace_part(current.clone(), path, value)? };
        self.assign_variable(*slot, value)
    }

    /// Assigns an element of type `ty` in the array variable `slot`, without copying the other
    /// elements.
    fn assign_element(
        &mut self,
        slot: Slot,
        ty: &Type,
        subscripts: &[Subscript],
        value: Value,
    ) -> SqlResult<()> {
        // Most arrays have one dimension, whose subscript needs no allocation.
        let (one, several): (Option<i32>, Vec<i32>);
        let indexes = if let [subscript] = subscripts {
            one = self.subscript(subscript.upper.as_ref())?;
            one.as_slice()
        } else {
            let evaluated = subscripts.iter().map(|each| self.subscript(each.upper.as_ref()));
            several = evaluated.filter_map(Result::transpose).collect::<SqlResult<_>>()?;
            &several
        };
        let element = self.cast(value, ty)?.into_datum();
        let Value::Plain(_, datum) = &mut self.values[slot] else {
            unreachable!("an expression cannot change a variable")
        };
        if let Some(account) = &mut *self.trace.outermost().large_values.borrow_mut() {
            account.release_unshared(datum);
        }
        let Datum::Array(array) = datum else { unreachable!("the variable has an array") };
        let assigned = array.set_element(indexes, element);
        let Value::Plain(_, datum) = &self.values[slot] else { unreachable!("checked above") };
        self.charge_memory(datum).and(assigned)
    }

    /// Evaluates a subscript or a bound of a slice in an assignment, unless it is omitted.
    fn subscript(&mut self, sql: Option<&Sql>) -> SqlResult<Option<i32>> {
        let Some(sql) = sql else { return Ok(None) };
        let message = "array subscript in assignment must not be null";
        let missing = || SqlError::new(SqlState::NullValueNotAllowed, message);
        self.integer(sql)?.ok_or_else(missing).map(Some)
    }

    /// Assigns the columns of a row to `targets`, or the whole row if that is one row variable. A
    /// missing row counts as a row of NULLs.
    pub(super) fn assign_row(
        &mut self,
        targets: &[Target],
        ty: CompositeType,
        row: Option<Vec<Datum>>,
    ) -> SqlResult<()> {
        if let [Target { slot, path }] = targets
            && path.is_empty()
            && self.types[*slot].ty.is_row()
        {
            // A missing row is not converted, so its NULLs do not violate domains.
            let value = match (row, self.types[*slot].ty) {
                (Some(row), _) => Value::row(ty, row),
                (None, SqlType::Composite(own)) => Value::nulls(own),
                (None, _) => Value::nulls(ty),
            };
            return self.assign_variable(*slot, value);
        }
        let shape = ty.shape();
        let mut columns = shape.fields.iter().zip(row.into_iter().flatten());
        for target in targets {
            let column = columns.next().map(|(field, datum)| Value::Plain(field.ty, datum));
            self.assign(target, column.unwrap_or(Value::null(SqlType::Text)))?;
        }
        Ok(())
    }

    /// Returns `whole` with the part at `path` replaced by `value`.
    fn replace_part(&mut self, whole: Value, path: &[Selector], value: Value) -> SqlResult<Value> {
        let name = match path {
            [] => return Ok(value),
            [Selector::Field(name), ..] => name,
            [Selector::Subscripts(subscripts)] => {
                return self.replace_elements(&whole, subscripts, value);
            }
            [Selector::Subscripts(_), ..] => return Err(SqlError::unsupported("an array of rows")),
        };
        let whole = whole.expanded()?;
        let (Some((row, at)), Some(part)) = (whole.position_of(name), whole.field(name)) else {
            let ty = whole.ty().sql_name();
            let message = format!(
                "cannot assign to field \"{name}\" because there is no such column in data type {ty}"
            );
            return Err(SqlError::new(SqlState::UndefinedColumn, message));
        };
        let part = self.replace_part(part, &path[1..], value)?;
        let mut fields = match whole {
            Value::Row(_, fields, _) => fields,
            Value::Plain(..) => vec![Datum::Null; row.try_shape()?.fields.len()],
        };
        let ty = self.field_type(row, at)?;
        fields[at] = self.cast(part, &ty)?.to_datum();
        Ok(Value::row(row, fields))
    }

    fn replace_elements(
        &mut self,
        whole: &Value,
        subscripts: &[Subscript],
        value: Value,
    ) -> SqlResult<Value> {
        let ty = whole.ty();
        if ty == SqlType::Jsonb {
            return self.replace_json_member(whole.to_datum(), subscripts, value);
        }
        if let (SqlType::Hstore, [Subscript { upper: Some(key), is_slice: false, .. }]) =
            (ty, subscripts)
        {
            return self.replace_hstore_value(whole.to_datum(), key, value);
        }
        let Some(element) = ty.element() else {
            let ty = ty.sql_name();
            let message =
                format!("cannot subscript type {ty} because it does not support subscripting");
            return Err(SqlError::new(SqlState::DatatypeMismatch, message));
        };
        let (is_slice, mut bounds) = (subscripts.iter().any(|of| of.is_slice), Vec::new());
        for subscript in subscripts {
            let lower = if subscript.is_slice {
                self.subscript(subscript.lower.as_ref())?
            } else {
                Some(1)
            };
            bounds.push((lower, self.subscript(subscript.upper.as_ref())?));
        }
        let array = match whole {
            Value::Plain(_, Datum::Array(array)) => array.clone(),
            _ => Array::from(Vec::new()),
        };
        let changed =
            match self.cast(value, &if is_slice { ty } else { element }.into())?.to_datum() {
                Datum::Array(values) => array.with_slice(&bounds, &values)?,
                _ if is_slice => return Ok(whole.clone()),
                datum => {
                    let indexes: Vec<i32> = bounds.iter().filter_map(|(_, index)| *index).collect();
                    array.with_element(&indexes, datum)?
                }
            };
        let changed = Datum::Array(changed);
        step_budget::check_size(&changed)?;
        Ok(Value::Plain(ty, changed))
    }

    /// Returns the `hstore` value `whole` with `value` stored under `key`.
    fn replace_hstore_value(&mut self, whole: Datum, key: &Sql, value: Value) -> SqlResult<Value> {
        let key = self.evaluate_as(key, SqlType::Text)?;
        let value = self.cast(value, &SqlType::Text.into())?.to_datum();
        let types = [SqlType::Hstore, SqlType::Text, SqlType::Text];
        let set = self.sql_runner.prepare("SELECT pg_catalog.hstore_set($1, $2, $3)", &types)?;
        Ok(Value::Plain(SqlType::Hstore, self.evaluate_prepared(&set, &[whole, key, value])?))
    }

    /// Returns the `jsonb` value `whole` with the member at `subscripts` replaced by `value`.
    /// Missing containers on the way are created.
    fn replace_json_member(
        &mut self,
        whole: Datum,
        subscripts: &[Subscript],
        value: Value,
    ) -> SqlResult<Value> {
        let [first, rest @ ..] = subscripts else {
            return self.cast(value, &SqlType::Jsonb.into());
        };
        let Some(key) = first.upper.as_ref().filter(|_| !first.is_slice) else {
            let message = "jsonb subscript does not support slices";
            return Err(SqlError::new(SqlState::DatatypeMismatch, message));
        };
        let key = self.evaluate(key)?;
        let empty = if key.ty().info().category == 'N' { "[]" } else { "{}" };
        let whole = if whole.is_null() { Datum::text(empty) } else { whole };
        let Some(key) = self.output(&key)?.map(Datum::text) else {
            let message = "jsonb subscript in assignment must not be null";
            return Err(SqlError::new(SqlState::NullValueNotAllowed, message));
        };
        let types = [SqlType::Jsonb, SqlType::Text, SqlType::Jsonb];
        let get = self.sql_runner.prepare("SELECT $1 #> ARRAY[$2]", &types[..2])?;
        let member = self.evaluate_prepared(&get, &[whole.clone(), key.clone()])?;
        let member = self.replace_json_member(member, rest, value)?.to_datum();
        let set = "SELECT pg_catalog.jsonb_set($1, ARRAY[$2], coalesce($3, 'null'))";
        let set = self.sql_runner.prepare(set, &types)?;
        Ok(Value::Plain(SqlType::Jsonb, self.evaluate_prepared(&set, &[whole, key, member])?))
    }
}
