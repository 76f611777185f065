//! Serializes a history as EDN or JSON Lines, one event per line. Reading the output reproduces the
//! history.

use std::fs::File;
use std::io::{BufWriter, Result, Write};
use std::path::Path;

use super::read::Format;
use super::{Atom, Function, History, NEVER, OperationId, Outcome, Step, SymbolTable};

/// Writes all events of `history` to `sink` in order.
///
/// # Errors
/// Returns any I/O error from `sink`.
pub fn write_history(history: &History, format: Format, sink: &mut impl Write) -> Result<()> {
    let mut events: Vec<(u32, OperationId, bool)> = Vec::with_capacity(history.event_count());
    for (id, operation) in history.operations() {
        events.push((operation.invoked, id, true));
        if operation.completed != NEVER {
            events.push((operation.completed, id, false));
        }
    }
    events.sort_unstable();
    for (index, id, is_invocation) in events {
        writeln!(sink, "{}", event_text(history, format, index, id, is_invocation))?;
    }
    Ok(())
}

/// Creates or truncates the file at `path` and writes the history to it, as EDN if the extension is
/// `.edn` and as JSON Lines otherwise.
///
/// # Errors
/// Fails if the file cannot be created or written.
pub fn write_history_file(history: &History, path: &Path) -> Result<()> {
    let is_edn = path.extension().is_some_and(|end| end == "edn");
    let format = if is_edn { Format::Edn } else { Format::JsonLines };
    let mut sink = BufWriter::new(File::create(path)?);
    write_history(history, format, &mut sink)?;
    sink.flush()
}

fn function_text(function: Function) -> &'static str {
    match function {
        Function::Transaction => "txn",
        Function::Read => "read",
        Function::Write => "write",
        Function::CompareAndSet => "cas",
        Function::Add => "add",
        Function::Transfer => "transfer",
    }
}

fn type_text(outcome: Outcome, is_invocation: bool) -> &'static str {
    match outcome {
        _ if is_invocation => "invoke",
        Outcome::Ok => "ok",
        Outcome::Fail => "fail",
        Outcome::Info => "info",
    }
}

fn event_text(
    history: &History,
    format: Format,
    index: u32,
    id: OperationId,
    is_invocation: bool,
) -> String {
    let dialect = match format {
        Format::Edn => &EDN,
        Format::JsonLines => &JSON,
    };
    let operation = history.operation(id);
    let time = if is_invocation { operation.invoked_ns } else { operation.completed_ns };
    let kind = type_text(operation.outcome, is_invocation);
    let process = (dialect.atom)(&history.names, history.process_atom(operation.process));
    let function = function_text(operation.function);
    let value = value_text(history, id, is_invocation, dialect);
    match format {
        Format::Edn => format!(
            "{{:index {index}, :time {time}, :type :{kind}, :process {process}, :f :{function}, \
             :value {value}}}"
        ),
        Format::JsonLines => format!(
            "{{\"index\":{index},\"time\":{time},\"type\":\"{kind}\",\"process\":{process},\
             \"f\":\"{function}\",\"value\":{value}}}"
        ),
    }
}

/// The syntax of values in one output format.
struct Dialect {
    nil: &'static str,
    separator: &'static str,
    /// The separator between a map key and its value.
    colon: &'static str,
    atom: fn(&SymbolTable, Atom) -> String,
    word: fn(&str) -> String,
    map_key: fn(&SymbolTable, Atom) -> String,
}

const EDN: Dialect = Dialect {
    nil: "nil",
    separator: " ",
    colon: " ",
    atom: SymbolTable::text,
    word: |word| format!(":{word}"),
    map_key: SymbolTable::text,
};

const JSON: Dialect = Dialect {
    nil: "null",
    separator: ",",
    colon: ":",
    atom: json_atom,
    word: |word| format!("\"{word}\""),
    map_key: |names, atom| match atom.as_integer() {
        Some(n) => format!("\"{n}\""),
        None => json_atom(names, atom),
    },
};

fn json_atom(names: &SymbolTable, atom: Atom) -> String {
    if atom.is_nil() {
        return "null".to_string();
    }
    let text = names.text(atom);
    if text.starts_with(':') { format!("\"{text}\"") } else { text }
}

fn value_text(
    history: &History,
    id: OperationId,
    is_invocation: bool,
    dialect: &Dialect,
) -> String {
    let operation = history.operation(id);
    let hide_results = is_invocation;
    let steps = history.steps(id);
    let atom = |atom: Atom| (dialect.atom)(&history.names, atom);
    let join = |parts: Vec<String>| format!("[{}]", parts.join(dialect.separator));
    match operation.function {
        Function::Transaction => {
            join(steps.iter().map(|step| step_text(history, step, hide_results, dialect)).collect())
        }
        Function::Read if hide_results => match steps.as_slice() {
            [Step::Read { key, .. }] if !key.is_nil() => join(vec![atom(*key), dialect.nil.into()]),
            _ => dialect.nil.to_string(),
        },
        Function::Read => read_text(history, &steps, dialect),
        Function::Transfer => transfer_text(history, &steps, dialect),
        _ => match steps.first() {
            Some(Step::CompareAndSet { key, old, new }) => {
                let pair = join(vec![atom(*old), atom(*new)]);
                if key.is_nil() { pair } else { join(vec![atom(*key), pair]) }
            }
            Some(Step::Write { key, value }) if !key.is_nil() => {
                join(vec![atom(*key), atom(*value)])
            }
            Some(Step::Write { value, .. } | Step::Append { value, .. }) => atom(*value),
            _ => dialect.nil.to_string(),
        },
    }
}

fn read_text(history: &History, steps: &[Step<'_>], dialect: &Dialect) -> String {
    let atom = |atom: Atom| (dialect.atom)(&history.names, atom);
    let list = |elements: &[Atom]| {
        let parts: Vec<String> = elements.iter().map(|&element| atom(element)).collect();
        format!("[{}]", parts.join(dialect.separator))
    };
    match steps {
        [Step::ReadList { elements, .. }] => list(elements),
        [Step::Read { key, value: Some(value) }] if key.is_nil() => atom(*value),
        [Step::Read { key, value: Some(value) }] => list(&[*key, *value]),
        [Step::Read { value: None, .. }] => dialect.nil.to_string(),
        balances => {
            let pairs = balances.iter().filter_map(|step| match step {
                Step::Read { key, value: Some(value) } => Some([*key, *value]),
                _ => None,
            });
            map_text(history, pairs, dialect)
        }
    }
}

fn map_text(
    history: &History,
    pairs: impl Iterator<Item = [Atom; 2]>,
    dialect: &Dialect,
) -> String {
    let pairs = pairs.map(|[key, value]| {
        let key = (dialect.map_key)(&history.names, key);
        format!("{key}{}{}", dialect.colon, (dialect.atom)(&history.names, value))
    });
    format!("{{{}}}", pairs.collect::<Vec<_>>().join(", "))
}

fn transfer_text(history: &History, steps: &[Step<'_>], dialect: &Dialect) -> String {
    let [Step::Debit { key: from, amount }, Step::Credit { key: to, .. }] = steps else {
        return dialect.nil.to_string();
    };
    let field = |name: &str, atom: Atom| {
        format!("{}{}{}", (dialect.word)(name), dialect.colon, (dialect.atom)(&history.names, atom))
    };
    format!("{{{}, {}, {}}}", field("from", *from), field("to", *to), field("amount", *amount))
}

fn step_text(history: &History, step: &Step<'_>, hide_results: bool, dialect: &Dialect) -> String {
    let atom = |atom: Atom| (dialect.atom)(&history.names, atom);
    let (verb, key, value) = match step {
        Step::Read { key, value: Some(value) } if !hide_results => ("r", key, atom(*value)),
        Step::ReadList { key, elements } if !hide_results => {
            let parts: Vec<String> = elements.iter().map(|&element| atom(element)).collect();
            ("r", key, format!("[{}]", parts.join(dialect.separator)))
        }
        Step::Read { key, .. } | Step::ReadList { key, .. } => ("r", key, dialect.nil.to_string()),
        Step::Append { key, value } => ("append", key, atom(*value)),
        Step::Write { key, value } => ("w", key, atom(*value)),
        other => unreachable!("{other:?} is not a transaction step"),
    };
    let parts = [(dialect.word)(verb), atom(*key), value];
    format!("[{}]", parts.join(dialect.separator))
}

#[cfg(test)]
mod tests {
    use super::super::read::read_history;
    use super::*;

    #[test]
    fn history_round_trips_in_both_formats() {
        let text = r#"
{:process 0 :type :invoke :f :txn :value [[:append :k 1] [:r "s" nil]] :time 5}
{:process 1 :type :invoke :f :cas :value [7 [1 2]] :time 6}
{:process 0 :type :ok :f :txn :value [[:append :k 1] [:r "s" [2 3]]] :time 8}
{:process 1 :type :info :f :cas :value [7 [1 2]] :time 9}
{:process 0 :type :invoke :f :transfer :value {:from 0 :to 1 :amount 5}}
{:process 0 :type :fail :f :transfer :value {:from 0 :to 1 :amount 5}}
{:process 0 :type :invoke :f :read :value nil} {:process 0 :type :ok :f :read :value {0 1, 1 2}}
{:process 0 :type :invoke :f :read :value [7 nil]} {:process 0 :type :ok :f :read :value [7 4]}
{:process 0 :type :invoke :f :add :value 3} {:process 0 :type :ok :f :add :value 3}
{:process 0 :type :invoke :f :read :value nil} {:process 0 :type :ok :f :read :value #{3}}
{:process 0 :type :invoke :f :read :value nil} {:process 0 :type :ok :f :read :value {}}
{:process 2 :type :invoke :f :txn :value [[:w 1 2]]}
"#;
        let history = read_history(text.as_bytes(), Format::Edn).unwrap();
        let describe = |history: &History| {
            history.operations().map(|(id, _)| history.describe(id)).collect::<Vec<_>>()
        };
        for format in [Format::Edn, Format::JsonLines] {
            let mut bytes = Vec::new();
            write_history(&history, format, &mut bytes).unwrap();
            let parsed = read_history(bytes.as_slice(), format).unwrap();
            assert_eq!(
                describe(&parsed),
                describe(&history),
                "{}",
                String::from_utf8_lossy(&bytes)
            );
        }
    }
}
