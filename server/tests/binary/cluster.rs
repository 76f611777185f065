//! Tests starting, querying, stopping and restarting a demo cluster through the command line.

use crate::demo::Demo;

#[test]
fn demo_serves_statements_and_keeps_data_across_restart() {
    let directory = tempfile::tempdir().unwrap();
    let demo = Demo::start(directory.path());
    assert_eq!(demo.greeting.matches("\"postgres://admin:").count(), 3);
    let script = "create table t (id int primary key, v text);\n\
                  insert into t values (1, 'a;b'), (2, null);\nselect * from t order by id";
    assert_eq!(demo.admin(script), (true, "id,v\n1,a;b\n2,\n".to_owned()));
    let (succeeded, printed) = demo.admin("select nonsense; select count(*) from t;");
    assert!(!succeeded);
    assert!(printed.starts_with("count\n2\nERROR:  "), "{printed}");
    let dump = "create table c (id int primary key, v text);\n\
                --\n-- Data for c\n--\n\nCOPY public.c (id, v) FROM stdin;\n1\ta;b\n2\t\\N\n\\.\n\n\
                copy (select * from c order by id) to stdout;";
    assert_eq!(demo.admin(dump), (true, "1\ta;b\n2\t\\N\n".to_owned()));
    let (succeeded, printed) = demo.admin("copy c from stdin;\n3\tcut off\n");
    assert!(!succeeded && printed.contains("missing end-of-data marker"), "{printed}");
    let (succeeded, printed) =
        demo.admin("copy d from stdin;\n1\tx\n\\.\ncopy (select * from c order by id) to stdout;");
    assert!(!succeeded && printed.starts_with("1\ta;b\n2\t\\N\nERROR:  "), "{printed}");
    assert_eq!(printed.matches("ERROR").count(), 1, "COPY data ran as SQL: {printed}");
    assert!(demo.interrupt());

    let demo = Demo::start(directory.path());
    let online = "select count(*) from _pico_instance where current_state->>0 = 'Online';";
    // The other instances are marked online shortly after the restart.
    let start = std::time::Instant::now();
    while demo.admin(online) != (true, "count\n3\n".to_owned()) {
        assert!(start.elapsed() < std::time::Duration::from_secs(20), "{:?}", demo.admin(online));
    }
    assert_eq!(demo.admin("select id from t order by id;"), (true, "id\n1\n2\n".to_owned()));
    assert!(demo.interrupt());
}
