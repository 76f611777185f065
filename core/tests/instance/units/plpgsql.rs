//! The PL/pgSQL parser alone. The SQL scripts test what programs do.

use basalt_plpgsql::Program;
use basalt_types::function_def::FunctionDef;

const BODY: &str = "#variable_conflict use_column
<<top>> DECLARE
  n CONSTANT numeric(5, 2) NOT NULL := 1; r record; t a.b%ROWTYPE; u n%TYPE; v ALIAS FOR r;
  c NO SCROLL CURSOR (k int) FOR SELECT k; d refcursor;
BEGIN
  SELECT x, top.n INTO STRICT r FROM y WHERE z = r.id FOR UPDATE;
  t.f[1][2:3].g := 1;
  <<l>> FOR i IN REVERSE 3..1 BY 2 LOOP CONTINUE l WHEN i > 1; EXIT top; END LOOP l;
  FOR e IN c(k := 1) LOOP CASE e.k WHEN 1, 2 THEN NULL; ELSE CALL p(u, b => 2); END CASE; END LOOP;
  FOREACH u SLICE 1 IN ARRAY '{}' LOOP EXECUTE 'é' USING 1 INTO u; END LOOP;
  OPEN d FOR EXECUTE 'q'; FETCH RELATIVE -1 FROM d INTO r; MOVE ALL IN d; CLOSE d;
  IF found THEN RAISE NOTICE '% %%', 1 USING HINT = 'h'; ELSIF true THEN ASSERT true, 'm'; END IF;
EXCEPTION WHEN SQLSTATE '22012' OR others THEN GET STACKED DIAGNOSTICS u = MESSAGE_TEXT; RAISE;
END top;";

fn parse(body: &str) -> basalt_base::SqlResult<Program> {
    Program::parse(&FunctionDef::inline_block(body.to_owned()))
}

#[test]
fn damaged_bodies_do_not_panic_or_hang() {
    parse(BODY).unwrap();
    let boundaries: Vec<usize> = BODY.char_indices().map(|(at, _)| at).collect();
    let (mut accepted, end) = (0, BODY.find("END top").unwrap());
    for window in boundaries.windows(5) {
        assert!(window[0] > end || parse(&BODY[..window[0]]).is_err());
        accepted += usize::from(parse(&[&BODY[..window[0]], &BODY[window[4]..]].concat()).is_ok());
    }
    assert!(accepted < boundaries.len() / 2);
}
