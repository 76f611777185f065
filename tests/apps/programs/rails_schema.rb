# Prints the schema.rb of the database at ARGV[0], after loading fixtures in which a child precedes
# its parent.
require "active_record"
require "active_record/fixtures"

ActiveRecord::Base.establish_connection(ARGV[0])
connection = ActiveRecord::Base.connection
fixtures = { "purchase" => [{ "id" => 1, "customer" => 7 }] }
fixtures["customer"] = [{ "id" => 7, "email" => "a@b" }]
connection.insert_fixtures_set(fixtures, fixtures.keys)
fixtures.each_key { |table| connection.reset_pk_sequence!(table) }
p connection.select_rows("SELECT customer, ticket, nextval('customer_id_seq') FROM purchase")
# The dumper has no syntax for the enum and the composite type.
connection.execute("ALTER TABLE customer DROP mood, DROP home")
ActiveRecord::SchemaDumper.dump(connection)
