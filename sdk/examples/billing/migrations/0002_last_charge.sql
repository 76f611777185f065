-- pico.UP
-- The column may be null, so version 0.1.0 keeps working and the upgrade can be rolled back.
ALTER TABLE account ADD COLUMN last_charge timestamptz;

-- pico.DOWN
ALTER TABLE account DROP COLUMN last_charge;
