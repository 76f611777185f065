name: testbed
version: 0.1.0
services:
  - name: main
    default_configuration:
      label: first
      fails_to_start: false
      is_healthy: true
      panics_in: ""
migration:
  - migrations/0001.sql
