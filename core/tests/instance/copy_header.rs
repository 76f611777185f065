//! Tests the names in `COPY` data: those of the header line, and those of `regclass` values.

use super::distributed::replica_sets;
use super::*;

const CONN: ConnId = ConnId(1);
const LATIN1_CSV: &[u8] = b"caf\xe9\n";

#[test]
fn header_is_converted_in_both_directions() {
    for sets in [1, 3] {
        let mut world = replica_sets(sets);
        let options = "format csv, encoding 'latin1'";
        world.expect(
            0,
            CONN,
            &[
                ("create table t (café text)", "CREATE TABLE"),
                (&format!("copy (select 1 as \"€\") to stdout ({options}, header)"), "22P05"),
                (&format!("copy t to stdout ({options}, header)"), "COPY 0"),
            ],
        );
        let (output, _) = &world.nodes[0].output[&CONN];
        assert!(output.windows(LATIN1_CSV.len()).any(|bytes| bytes == LATIN1_CSV), "{output:?}");
        world.expect(0, CONN, &[(&format!("copy t from stdin ({options}, header match)"), "G")]);
        let length = (4 + 2 * LATIN1_CSV.len() as u32).to_be_bytes();
        world.send(0, CONN, [b"d", &length[..], LATIN1_CSV, LATIN1_CSV, b"c\0\0\0\x04"].concat());
        world.run(Duration::from_secs(1));
        assert!(world.received(0, CONN, "COPY 1"), "{:?}", world.response(0, CONN));
    }
}

#[test]
fn object_names_are_looked_up() {
    const ROWS: &[u8] = b"public.t\t{int,text}\n\\N\t\\N\n";
    let mut world = replica_sets(3);

    let create = "create table t (relation regclass, types regtype[])";
    world.expect(0, CONN, &[(create, "CREATE TABLE"), ("copy t from stdin", "G")]);
    let length = (4 + ROWS.len() as u32).to_be_bytes();
    world.send(0, CONN, [b"d", &length[..], ROWS, b"c\0\0\0\x04"].concat());
    world.run(Duration::from_secs(1));
    let query = "select types from t where relation = 't'::regclass";
    world.expect(0, CONN, &[(query, "{integer,text}")]);
}
