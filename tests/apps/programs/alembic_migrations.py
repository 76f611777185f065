"""Migrates a schema with Alembic, compares it with its models, and downgrades it."""

import os

import sqlalchemy as sa
from alembic.autogenerate import compare_metadata
from alembic.migration import MigrationContext
from alembic.operations import Operations

models = sa.MetaData()
sa.Table(
    "author",
    models,
    sa.Column("id", sa.Integer, sa.Identity(), primary_key=True),
    sa.Column("name", sa.String(80), nullable=False, unique=True),
    sa.Column("bio", sa.Text, comment="Shown on the cover"),
    sa.Column("joined", sa.DateTime(timezone=True), server_default=sa.func.now()),
    sa.Index("author_bio", sa.text("lower(bio)")),
)
sa.Table(
    "book",
    models,
    sa.Column("id", sa.BigInteger, primary_key=True),
    sa.Column("author_id", sa.ForeignKey("author.id", ondelete="CASCADE"), index=True),
    sa.Column("state", sa.Enum("draft", "done", name="state"), server_default="draft"),
)


def create(op):
    op.create_table(
        "author",
        sa.Column("id", sa.Integer, sa.Identity(), primary_key=True),
        sa.Column("name", sa.String(40), nullable=False, unique=True),
        sa.Column("bio", sa.String(200)),
    )
    op.create_index("author_bio", "author", [sa.text("lower(bio)")])
    op.create_table(
        "book",
        sa.Column("id", sa.Integer, primary_key=True),
        sa.Column("author_id", sa.Integer, index=True),
        sa.Column("state", sa.Enum("draft", "done", name="state"), server_default="draft"),
    )
    op.execute("INSERT INTO author (name) SELECT 'a' || g FROM generate_series(1, 20) g")
    op.execute("INSERT INTO book (author_id) SELECT id FROM author")


def upgrade(op):
    op.alter_column("author", "name", type_=sa.String(80))
    op.alter_column("author", "bio", type_=sa.Text, comment="Shown on the cover")
    joined = sa.Column("joined", sa.DateTime(timezone=True), server_default=sa.func.now())
    op.add_column("author", joined)
    op.alter_column("book", "id", type_=sa.BigInteger)
    op.create_foreign_key("written_by", "book", "author", ["author_id"], ["id"], ondelete="CASCADE")


def downgrade(op):
    op.drop_constraint("written_by", "book")
    op.alter_column("book", "id", type_=sa.Integer)
    op.drop_column("author", "joined")
    op.alter_column("author", "name", type_=sa.String(40))


engine = sa.create_engine(os.environ["URL"].replace("postgresql:", "postgresql+psycopg:"))
with engine.connect() as connection:
    context = MigrationContext.configure(connection, opts={"compare_server_default": True})
    op = Operations(context)
    create(op)
    connection.commit()
    pending = len(compare_metadata(context, models))
    assert pending > 0

    upgrade(op)
    connection.rollback()
    assert len(compare_metadata(context, models)) == pending

    upgrade(op)
    connection.commit()
    assert compare_metadata(context, models) == [], compare_metadata(context, models)
    downgrade(op)
    connection.commit()
