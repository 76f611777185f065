-- Views, policies and conditions for the schema of shop.sql.
CREATE VIEW buyer AS SELECT id, email, upper(name) AS shout FROM customer WHERE is_active;
ALTER TABLE customer ENABLE ROW LEVEL SECURITY, ADD CHECK (tags <@ ARRAY['new', 'vip']);
ALTER TABLE purchase ADD CHECK (amount < 1000), ADD CHECK (num_nonnulls(ticket, token) > 0);
CREATE POLICY own ON customer USING (email = current_setting('app.email') and mood in ('sad', 'glad'));
CREATE TRIGGER renamed AFTER UPDATE ON customer FOR EACH ROW
    WHEN (OLD.name is distinct from NEW.name) EXECUTE FUNCTION touch();
CREATE FUNCTION greet(who text DEFAULT 'you', times integer DEFAULT NULL) RETURNS text
    LANGUAGE sql AS 'SELECT who';
