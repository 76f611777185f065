//! The methods of the SQL/JSON nodes, and their conversion to text.

use crate::print::string;
use crate::tree::{
    Expr, JsonBehavior, JsonColumn, JsonExpr, JsonExtraction, JsonFunction, JsonInput, JsonKind,
    JsonMember, JsonTable, JsonValue, JsonVariable, JsonWrapper, TypeName,
};
use crate::writer::{Print, SqlWriter, commas, optional, prefixed, put, when};

impl JsonFunction {
    /// Returns the function's name in lowercase.
    pub fn name(self) -> &'static str {
        match self {
            JsonFunction::Exists => "json_exists",
            JsonFunction::Value => "json_value",
            JsonFunction::Query => "json_query",
        }
    }
}

impl JsonExtraction {
    /// Creates the extraction of a call of `function` without clauses.
    pub fn new(function: JsonFunction) -> JsonExtraction {
        JsonExtraction {
            function,
            returning: None,
            wrapper: JsonWrapper::Never,
            omits_quotes: false,
            on_empty: None,
            on_error: None,
        }
    }

    /// Returns the expressions after `DEFAULT`.
    pub fn defaults(&self) -> impl Iterator<Item = &Expr> {
        self.on_empty.iter().chain(&self.on_error).filter_map(|behavior| match behavior {
            JsonBehavior::Default(value) => Some(value),
            _ => None,
        })
    }
}

impl JsonInput {
    /// Returns the document, the path and the values of the variables.
    pub fn operands(&self) -> impl Iterator<Item = &Expr> {
        let variables = self.variables.iter().map(|variable| &variable.value.expr);
        [&self.document, &self.path].into_iter().chain(variables)
    }
}

impl JsonExpr {
    /// Returns the function's name in lowercase.
    pub fn name(&self) -> &'static str {
        match self {
            JsonExpr::Object { .. } => "json_object",
            JsonExpr::Array { .. } => "json_array",
            JsonExpr::Parse { .. } => "json",
            JsonExpr::Serialize { .. } => "json_serialize",
            JsonExpr::Query { extraction, .. } => extraction.function.name(),
        }
    }

    /// Returns the expressions in this one, in the order of its text.
    pub fn operands(&self) -> Vec<&Expr> {
        match self {
            JsonExpr::Object { members, .. } => {
                members.iter().flat_map(|member| [&member.key, &member.value.expr]).collect()
            }
            JsonExpr::Array { elements, .. } => elements.iter().map(|value| &value.expr).collect(),
            JsonExpr::Parse { value, .. } | JsonExpr::Serialize { value, .. } => vec![value],
            JsonExpr::Query { input, extraction } => {
                input.operands().chain(extraction.defaults()).collect()
            }
        }
    }

    /// Returns the type after `RETURNING`, if there is one.
    pub fn returning(&self) -> Option<&TypeName> {
        match self {
            JsonExpr::Object { options, .. } | JsonExpr::Array { options, .. } => {
                options.returning.as_ref()
            }
            JsonExpr::Parse { .. } => None,
            JsonExpr::Serialize { returning, .. } => returning.as_ref(),
            JsonExpr::Query { extraction, .. } => extraction.returning.as_ref(),
        }
    }
}

impl JsonTable {
    /// Returns the expressions in the call.
    pub fn operands(&self) -> Vec<&Expr> {
        let mut operands: Vec<&Expr> = self.input.operands().collect();
        let mut pending: Vec<&JsonColumn> = self.columns.iter().rev().collect();
        while let Some(column) = pending.pop() {
            match column {
                JsonColumn::Ordinality(_) => {}
                JsonColumn::Value { extraction, .. } => operands.extend(extraction.defaults()),
                JsonColumn::Nested { columns, .. } => pending.extend(columns.iter().rev()),
            }
        }
        operands
    }
}

impl Print for JsonExpr {
    fn print(&self, w: &mut SqlWriter) {
        put!(w, self.name().to_ascii_uppercase(), "(");
        match self {
            JsonExpr::Object { members, options } => {
                put!(w, commas(members), when(options.omits_nulls, " ABSENT ON NULL"));
                when(options.has_unique_keys, " WITH UNIQUE KEYS").print(w);
            }
            JsonExpr::Array { elements, options } => {
                put!(w, commas(elements), when(!options.omits_nulls, " NULL ON NULL"));
            }
            JsonExpr::Parse { value, has_unique_keys } => {
                put!(w, value, when(*has_unique_keys, " WITH UNIQUE KEYS"));
            }
            JsonExpr::Serialize { value, .. } => value.print(w),
            JsonExpr::Query { input, .. } => input.print(w),
        }
        if let Some(ty) = self.returning() {
            put!(w, when(!self.operands().is_empty(), " "), "RETURNING ", ty);
        }
        if let JsonExpr::Query { extraction, .. } = self {
            extraction.print(w);
        }
        ")".print(w);
    }
}

impl Print for JsonValue {
    fn print(&self, w: &mut SqlWriter) {
        put!(w, self.expr, when(self.is_formatted, " FORMAT JSON"));
    }
}

impl Print for JsonMember {
    fn print(&self, w: &mut SqlWriter) {
        put!(w, self.key, " : ", self.value);
    }
}

impl Print for JsonInput {
    fn print(&self, w: &mut SqlWriter) {
        put!(w, self.document, ", ", self.path, prefixed(" PASSING ", &self.variables));
    }
}

impl Print for JsonVariable {
    fn print(&self, w: &mut SqlWriter) {
        put!(w, self.value, " AS ", self.name);
    }
}

/// Prints the clauses after the result type.
impl Print for JsonExtraction {
    fn print(&self, w: &mut SqlWriter) {
        w.text += match self.wrapper {
            JsonWrapper::Never => when(self.omits_quotes, " OMIT QUOTES"),
            JsonWrapper::Conditional => " WITH CONDITIONAL WRAPPER",
            JsonWrapper::Always => " WITH UNCONDITIONAL WRAPPER",
        };
        put!(w, optional(" ", &self.on_empty), when(self.on_empty.is_some(), " ON EMPTY"));
        put!(w, optional(" ", &self.on_error), when(self.on_error.is_some(), " ON ERROR"));
    }
}

impl Print for JsonBehavior {
    fn print(&self, w: &mut SqlWriter) {
        let words = match self {
            JsonBehavior::Error => "ERROR",
            JsonBehavior::Null => "NULL",
            JsonBehavior::True => "TRUE",
            JsonBehavior::False => "FALSE",
            JsonBehavior::Unknown => "UNKNOWN",
            JsonBehavior::EmptyArray => "EMPTY ARRAY",
            JsonBehavior::EmptyObject => "EMPTY OBJECT",
            JsonBehavior::Default(value) => return put!(w, "DEFAULT ", value),
        };
        w.text += words;
    }
}

impl Print for JsonKind {
    fn print(&self, w: &mut SqlWriter) {
        w.text += match self {
            JsonKind::Any => "JSON",
            JsonKind::Scalar => "JSON SCALAR",
            JsonKind::Array => "JSON ARRAY",
            JsonKind::Object => "JSON OBJECT",
        };
    }
}

impl Print for JsonTable {
    fn print(&self, w: &mut SqlWriter) {
        put!(w, "JSON_TABLE(", self.input, " COLUMNS (", commas(&self.columns), ")");
        put!(w, when(self.raises_errors, " ERROR ON ERROR"), ")");
    }
}

impl Print for JsonColumn {
    fn print(&self, w: &mut SqlWriter) {
        match self {
            JsonColumn::Ordinality(name) => put!(w, name, " FOR ORDINALITY"),
            JsonColumn::Value { name, path, extraction } => {
                let marker = match extraction.function {
                    JsonFunction::Exists => " EXISTS",
                    JsonFunction::Value => "",
                    JsonFunction::Query => " FORMAT JSON",
                };
                put!(w, name, optional(" ", &extraction.returning), marker);
                put!(w, " PATH ", string(path), extraction);
            }
            JsonColumn::Nested { path, columns } => {
                put!(w, "NESTED PATH ", string(path), " COLUMNS (", commas(columns), ")");
            }
        }
    }
}
