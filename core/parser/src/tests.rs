use basalt_ast::{DEPTH_MAX, Node};
use basalt_base::{SqlState, golden};
use proptest::prelude::*;

use super::*;

fn show(text: &str) -> String {
    match parse(text) {
        Ok(statements) => statements
            .iter()
            .map(|parsed| format!("{:?} {}", parsed.range, shape(&parsed.stmt)))
            .collect::<Vec<_>>()
            .join("\n"),
        Err(e) => format!(
            "ERROR {} {}{}",
            e.state.code(),
            e.message,
            e.fields.position.map_or(String::new(), |p| format!(" @{p}"))
        ),
    }
}

fn shape(stmt: &Stmt) -> String {
    match stmt {
        Stmt::Sql(statement) => format!("Sql {statement}"),
        Stmt::Ddl(ddl) => format!(
            "Ddl {} | {:?} {} {:?} {:?}",
            table_shape(&ddl.base),
            ddl.engine,
            match &ddl.distribution {
                None => "None".to_owned(),
                Some(DistributedClause::Globally) => "Globally".to_owned(),
                Some(DistributedClause::By { columns, tier }) => format!(
                    "By {:?} tier {tier:?}",
                    columns.iter().map(|column| &column.value).collect::<Vec<_>>()
                ),
            },
            ddl.options.wait,
            ddl.options.timeout
        ),
        Stmt::Definition(definition, _) => format!("{definition:?}"),
        Stmt::Session(s) => format!("Session {s:?}"),
        Stmt::Access(AccessStmt::Privileges { grant, on: GrantObjects::Qualified(_, names) }) => {
            let names: Vec<String> = names.iter().map(|name| name.display()).collect();
            format!("Access {grant:?} on {}", names.join(","))
        }
        Stmt::Access(s) => format!("Access {s:?}"),
        Stmt::AlterSystem(s) => format!("AlterSystem {s:?}"),
        Stmt::Copy(s) => format!("Copy {s:?}"),
        Stmt::InRoutine(statement, variables) => format!("{variables:?} {statement}"),
        Stmt::Plugin(s) => format!("{s:?}"),
        Stmt::Block(block) => format!("{block:?}"),
        Stmt::Do(body) => format!("Do({body:?})"),
    }
}

/// Returns the kind of a statement on tables, and the names in it.
fn table_shape(stmt: &TableStmt) -> String {
    let (command, names): (_, Vec<String>) = match stmt {
        TableStmt::CreateTable(create) => {
            let column = |column: &ColumnDef| format!("{} {}", column.name, column.data_type);
            let unlogged = if create.unlogged { "UNLOGGED " } else { "" };
            (
                format!("CREATE {unlogged}TABLE {}", create.name),
                create.columns.iter().map(column).collect(),
            )
        }
        TableStmt::CreateIndex(create) => {
            let keys = create.columns.iter().map(|column| column.key.to_string());
            (format!("CREATE INDEX ON {} USING {:?}", create.table, create.method), keys.collect())
        }
        TableStmt::AlterTable(alter) => (format!("ALTER TABLE {}", alter.name), Vec::new()),
        TableStmt::Drop { kind, names, .. } => {
            (format!("DROP {kind:?}"), names.iter().map(ToString::to_string).collect())
        }
        TableStmt::Truncate(truncate) => (
            "TRUNCATE".to_owned(),
            truncate.tables.iter().map(|(name, _)| name.to_string()).collect(),
        ),
    };
    format!("{command} ({})", names.join(", "))
}

#[test]
fn parse_script() {
    golden::check("parse.txt", include_str!("golden/parse.txt"), show);
}

/// Formats an expression fully parenthesized, to show how it was parsed.
fn tree(expr: &Expr) -> String {
    let not = |negated: &bool| if *negated { "NOT " } else { "" };
    match expr {
        Expr::Nested(inner) => tree(inner),
        Expr::BinaryOp { left, op, right } => format!("({} {op} {})", tree(left), tree(right)),
        Expr::UnaryOp { op, expr } => format!("({op} {})", tree(expr)),
        Expr::Not(operand) => format!("(NOT {})", tree(operand)),
        Expr::And(operands) | Expr::Or(operands) => {
            let keyword = if matches!(expr, Expr::And(_)) { "AND" } else { "OR" };
            operands
                .iter()
                .map(tree)
                .reduce(|left, right| format!("({left} {keyword} {right})"))
                .unwrap()
        }
        Expr::Is { expr, test, negated } => format!("({} IS {}{test})", tree(expr), not(negated)),
        Expr::IsDistinct { left, right, negated } => {
            format!("({} IS {}DISTINCT FROM {})", tree(left), not(negated), tree(right))
        }
        Expr::Between { expr, negated, low, high } => {
            let range = format!("{} AND {}", tree(low), tree(high));
            format!("({} {}BETWEEN {range})", tree(expr), not(negated))
        }
        Expr::InList { expr, negated, list } => {
            let list: Vec<String> = list.iter().map(tree).collect();
            format!("({} {}IN ({}))", tree(expr), not(negated), list.join(", "))
        }
        Expr::Like { kind, expr, negated, pattern, .. } => {
            format!("({} {}{kind} {})", tree(expr), not(negated), tree(pattern))
        }
        Expr::Cast { expr, data_type } => format!("({}::{data_type})", tree(expr)),
        Expr::Collate { expr, collation } => format!("({} COLLATE {collation})", tree(expr)),
        Expr::AtTimeZone { timestamp, time_zone } => {
            format!("({} AT TIME ZONE {})", tree(timestamp), tree(time_zone))
        }
        other => other.to_string(),
    }
}

#[test]
fn precedence_script() {
    golden::check("precedence.txt", include_str!("golden/precedence.txt"), |text| {
        match parse_expression(text) {
            Ok(expr) => tree(&expr),
            Err(e) => format!("ERROR {} {}", e.state.code(), e.message),
        }
    });
}

/// Checks that a printed expression parses back to the same expression, because column defaults are
/// stored as printed text.
#[test]
fn printed_expressions_round_trip() {
    let script = include_str!("golden/precedence.txt");
    let strings = [
        "'a''b'",
        "'a''''b'",
        r"'\'''",
        r"'\\''''\'",
        r"E'\\\''",
        r"E'a\n\tb'",
        "N'a''b'",
        "$x$a''b$x$",
        r"'a\b'",
        r"U&'\0061''b'",
        "'''' || '\n'",
    ];
    let lines = script.lines().zip(script.lines().skip(1));
    let texts = lines.filter(|(_, expected)| !expected.starts_with("ERROR "));
    for text in texts.filter_map(|(line, _)| line.strip_prefix("> ")).chain(strings) {
        let expr = parse_expression(text).map_err(|e| e.message);
        let expr = expr.unwrap_or_else(|e| panic!("{text}: {e}"));
        let printed = expr.to_string();
        let reparsed = parse_expression(&printed).map_err(|e| e.message);
        assert_eq!(reparsed, Ok(expr), "{text} is printed as {printed}");
    }
}

#[test]
fn long_chains_are_rejected_before_parsing() {
    let parts = [
        "-1",
        "+1-1",
        "||a->1",
        " between 1 and 2 is null",
        "-t.case-t.when-t.end",
        "::int",
        " is null",
        " isnull",
        " notnull",
        " collate c",
        " at time zone 'utc'",
        " between 1 and 2",
        " in (1)",
        " similar to 'a'",
        " overlaps 1",
        " operator(pg_catalog.+) 1",
        "[1]",
        " except select 1",
        " minus select 1",
        ", 2 except select 1",
    ];
    for part in parts {
        let text = format!("select 1{}", part.repeat(100_000));
        assert_eq!(parse(&text).unwrap_err().state, SqlState::StatementTooComplex, "{part}");
    }
    for part in [" join t", " pivot (sum(a) for b in (1, 2))", " unpivot (a for b in (c, d))"] {
        let text = format!("select 1 from t{}", part.repeat(100_000));
        assert_eq!(parse(&text).unwrap_err().state, SqlState::StatementTooComplex, "{part}");
    }
    let nested = format!("select {}1{}", "(".repeat(50_000), ")".repeat(50_000));
    assert_eq!(parse(&nested).unwrap_err().state, SqlState::StatementTooComplex);
    let types = format!("select null::int{}", "[]".repeat(100_000));
    assert_eq!(parse(&types).unwrap_err().state, SqlState::StatementTooComplex);
    let chain = " or 1".repeat(1_500);
    let one = format!("select (1{chain})");
    assert_eq!(parse(&one).unwrap().len(), 1);
    let chains = format!("select {}1{}", "(".repeat(20), format!("{chain})").repeat(20));
    assert_eq!(parse(&chains).unwrap_err().state, SqlState::StatementTooComplex);
    let rows = vec!["(1+1, 'x')"; 20_000].join(",");
    assert_eq!(parse(&format!("insert into t values {rows}")).unwrap().len(), 1);
    let long = " ".repeat(TEXT_BYTES_MAX + 1);
    assert_eq!(parse(&long).unwrap_err().state, SqlState::StatementTooComplex);
}

#[test]
fn flat_lists_are_shallow_and_limited() {
    for part in ["+a*2", " or a=1 and b", "||a::text", " union all select 1", " union select a"] {
        round_trip(&format!("select 1{}", part.repeat(3_000))).unwrap();
    }
    round_trip(&format!("select case{} end", " when a=1 then -1".repeat(3_000))).unwrap();
    let error = parse(&format!("select 1{}", "+1".repeat(LIST_ITEMS_MAX))).unwrap_err();
    assert_eq!(error.message, "a CASE or a chain of operators can have at most 250000 items");
    let names = format!("select case when a then 1{} end", "-when".repeat(100_000));
    assert_eq!(parse(&names).unwrap_err().state, SqlState::SyntaxError);
}

#[test]
fn nested_joins_do_not_overflow_the_stack() {
    let few = "select 1 from a join b join c on b.x = c.x on a.x = b.x";
    assert_eq!(parse(few).unwrap().len(), 1);
    let many = format!("select 1 from t{}", " cross join t".repeat(OPERATORS_MAX));
    assert_eq!(parse(&many).unwrap().len(), 1);
}

/// Returns the tree of the query or DML statement `text`, after checking that its printed form
/// parses to an equal tree.
fn round_trip(text: &str) -> SqlResult<Box<basalt_ast::Statement>> {
    let tree = |text: &str| match parse_only(text)?.map(|parsed| parsed.into_stmt()) {
        Some(Stmt::Sql(statement)) => Ok(statement),
        _ => Err(SqlError::internal("not a query or DML statement")),
    };
    let statement = tree(text)?;
    let printed = statement.to_string();
    let reparsed = tree(&printed).map_err(|error: SqlError| error.message);
    assert_eq!(reparsed.as_ref(), Ok(&statement), "{text} is printed as {printed}");
    Ok(statement)
}

#[test]
fn print_script() {
    golden::check("print.txt", include_str!("golden/print.txt"), |text| match round_trip(text) {
        Ok(statement) => statement.to_string(),
        Err(_) => show(text),
    });
}

/// Checks every recursive operation on the deepest trees, on a thread's default stack.
#[test]
fn deepest_trees_do_not_overflow_the_stack() {
    let links = [
        "-1",
        "::int",
        " is null",
        " in (1)",
        " at time zone 'utc'",
        " = any (a)",
        " except select 1",
    ];
    for link in links {
        let chain = |length| format!("select 1{}", link.repeat(length));
        let statement = round_trip(&chain(DEPTH_MAX - 3)).unwrap();
        assert_eq!(Node::Statement(&statement.clone()).span().start, 1);
        let error = parse(&chain(DEPTH_MAX + 1)).unwrap_err();
        assert_eq!(error.state, SqlState::StatementTooComplex, "{link}");
    }
    round_trip(&format!("select a{}", " and a".repeat(OPERATORS_MAX))).unwrap();
}

/// Returns a strategy for expressions, in which parentheses occur at random.
fn expression() -> impl Strategy<Value = String> {
    const OPERANDS: &[&str] = &[
        "a",
        "t.\"B c\"",
        "1",
        "1.5e3",
        "'it''s'",
        "E'\\\\'",
        "$1",
        "null",
        "true",
        "B'01'",
        "current_user",
        "date '2020-01-01'",
        "interval '1' day",
        "count(*)",
        "row()",
        "array[]::int[]",
        "\"select\"",
    ];
    const FORMS: &[&str] = &[
        "(@)",
        "- @",
        "~ @",
        "not @",
        "@ + @",
        "@ * @",
        "@ ^ @",
        "@ || @",
        "@ < @",
        "@ and @",
        "@ or @",
        "@ operator(s.+) @",
        "@ is not null",
        "@ is distinct from @",
        "@ not between @ and @",
        "@ in (@, @)",
        "@ like @ escape @",
        "@ similar to @",
        "@ = any (@)",
        "@ like all (select @)",
        "@::numeric(5, -2)",
        "cast(@ as s.t[])",
        "cast(@ as timestamp(3) with time zone)",
        "@ collate \"C\"",
        "@ at time zone @",
        "(@)[@:@]",
        "(@).f[@]",
        "(@, @)",
        "row(@)",
        "array[@, @]",
        "f(@, b => @)",
        "f(variadic @)",
        "coalesce(@, @)",
        "case @ when @ then @ end",
        "extract(dow from @)",
        "substring(@ for @)",
        "trim(leading @ from @)",
        "sum(distinct @ order by @ desc) filter (where @)",
        "rank() over (order by @ rows 1 preceding exclude ties)",
        "exists (select from t where @)",
        "array(select @)",
        "@ in (values (@))",
        "(select @ from t join u on @ group by rollup (@, (a, b)))",
        "((select @) union select @ limit @)",
    ];
    prop::sample::select(OPERANDS).prop_map(str::to_owned).prop_recursive(4, 32, 3, |inner| {
        (prop::sample::select(FORMS), [inner.clone(), inner.clone(), inner]).prop_map(
            |(form, operands)| {
                operands
                    .iter()
                    .fold(form.to_owned(), |text, operand| text.replacen('@', operand, 1))
            },
        )
    })
}

proptest! {

    #[test]
    fn generated_queries_round_trip(item in expression(), condition in expression()) {
        // Some texts are invalid, such as `a < b < c`.
        let _ = round_trip(&format!("select {item} from t where {condition}"));
    }

    #[test]
    fn arbitrary_text_does_not_panic(text in "(?s).{0,80}") {
        let _ = parse(&text);
    }

    #[test]
    fn arbitrary_tokens_do_not_panic(words in prop::collection::vec(prop::sample::select(vec![
        "select", "from", "where", "(", ")", ",", ";", "insert", "into", "t", "1", "'a'", "$1", "grant", "on",
        "table", "to", "create", "user", "with", "password", "distributed", "by", "using", "memtx", "set", "=",
        "order", "limit", "values", "case", "when", "end", "::", "int", "in", "not", "exists", "alter", "system",
        "explain", "join", "-", "[", "]", "begin", "union", "as", ".", "*", "interval", "e'\\", "\"", "/*",
        "+", "~", "^", "||", "<>-", "!=-", "|/", "isnull", "between", "like", "is", "all", "!", "==",
    ]), 0..24)) {
        let _ = parse(&words.join(" "));
    }
}

/// Checks that the dialect's fast path for literals and identifiers gives the same result as
/// sqlparser, including for inputs that only look like simple operands.
#[test]
fn operand_fast_path_matches_sqlparser() {
    let operands = [
        "1",
        "1.5e3",
        "'a'",
        "$1",
        "k",
        "\"K\"",
        "kK",
        "t.k",
        "s.t.k",
        "t.k[1]",
        "pg_catalog.int4[] '{1,2}'",
        "int4[] '{1,2}'",
        "k::int",
        "'a'::text",
        "k + 1",
        "1 + k",
        "f(1)",
        "f (k)",
        "s.f(k)",
        "E'x'",
        "date '2020-01-01'",
        "date",
        "xml",
        "xml '<a/>'",
        "interval '1 day'",
        "k[1]",
        "k AND j",
        "k IS NULL",
        "k IN (1, j)",
        "k = ANY (j)",
        "k -> 'a'",
        "k COLLATE c",
        "(k, 1, 'a')",
        "CASE k WHEN 1 THEN 'a' ELSE j END",
        "k AT TIME ZONE 'UTC'",
        "k %",
        "k,",
    ];
    let base = sqlparser::dialect::PostgreSqlDialect {};
    for text in operands {
        let actual = Parser::new(&DIALECT).try_with_sql(text).unwrap().parse_expr();
        let expected = Parser::new(&base).try_with_sql(text).unwrap().parse_expr();
        assert_eq!(actual, expected, "{text}");
    }
}
