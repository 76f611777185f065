//! Tests of the SQL dialect, HTTP routes and migrations of plugins.

mod dialect {
    use basalt_parser::translate_plugin_sql as translate;

    #[test]
    fn only_code_is_translated() {
        let sql = "SELECT '?', \"int\", ?::int /* ? é */ LIMIT?";
        assert_eq!(
            translate(sql, false, true),
            "SELECT '?', \"int\",  $1 ::BIGINT /* ? é */ LIMIT $2 "
        );
        assert_eq!(translate(sql, true, false), sql);
        assert_eq!(translate("SELECT doc ? $1", true, true), "SELECT doc ? $1");
    }
}

mod http {
    use basalt_plugin_runtime::http::match_path;

    #[test]
    fn paths_match_by_segment() {
        let found = |pattern, path| match_path(pattern, path).map(|found| format!("{found:?}"));
        assert_eq!(found("/a/:id", "/a/7").as_deref(), Some(r#"[("id", "7")]"#));
        assert_eq!(found("/a/*rest", "/a/b/c").as_deref(), Some(r#"[("rest", "b/c")]"#));
        for path in ["/a", "/a/", "/a/7/8", "/b/7", "a/7"] {
            assert_eq!(found("/a/:id", path), None, "{path}");
        }
    }
}

mod migrations {
    use std::collections::BTreeMap;

    use basalt_base::SqlState;

    use basalt_plugin_runtime::migrations::{Migration, MigrationStatement};

    #[test]
    fn markers_count_only_as_whole_lines() {
        let text = "-- A comment.\n-- pico.UP\r\nSELECT ';\n-- pico.DOWN\n'; -- pico.DOWN\n\nSELECT @_plugin_config.k::int;\n  -- pico.DOWN \nSELECT 3";
        let migration = Migration::parse("f", text).unwrap();
        let lines =
            |section: &[MigrationStatement]| section.iter().map(|s| s.line).collect::<Vec<_>>();
        assert_eq!((lines(&migration.up), lines(&migration.down)), (vec![3, 7], vec![9]));
        let context = [("k".to_owned(), "5".to_owned())].into();
        assert_eq!(migration.up[1].to_sql(&context, false).unwrap(), "SELECT 5::BIGINT");
        assert_eq!(
            migration.up[1].to_sql(&BTreeMap::new(), true).unwrap_err().state,
            SqlState::UndefinedObject
        );
        assert!(Migration::parse("f", "SELECT 1;\n-- pico.UP\n").is_err());
        assert!(Migration::parse("f", "-- pico.DOWN\nSELECT 1").is_err());
    }
}
