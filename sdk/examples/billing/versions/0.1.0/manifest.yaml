name: billing
description: Prepaid charging
version: 0.1.0
dialect: postgresql
services:
  - name: charging
    description: Reserves and settles charges, and refunds reservations that expire
    default_configuration:
      hold_ms: 60000
      expiry_interval_ms: 1000
migration:
- migrations/0001_accounts.sql
