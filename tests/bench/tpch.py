"""The tables and the 22 queries of TPC-H, for analytics.py.

The rows are deterministic, and have the ranges, keys and proportions of the specification.
"""

import datetime
import pathlib
import random
import re

HERE = pathlib.Path(__file__).resolve().parent

SCHEMA = """
create table region (r_regionkey integer primary key, r_name char(25) not null,
  r_comment varchar(152));
create table nation (n_nationkey integer primary key, n_name char(25) not null,
  n_regionkey integer not null, n_comment varchar(152));
create table part (p_partkey integer primary key, p_name varchar(55) not null,
  p_mfgr char(25) not null, p_brand char(10) not null, p_type varchar(25) not null,
  p_size integer not null, p_container char(10) not null, p_retailprice decimal(15,2) not null,
  p_comment varchar(23) not null);
create table supplier (s_suppkey integer primary key, s_name char(25) not null,
  s_address varchar(40) not null, s_nationkey integer not null, s_phone char(15) not null,
  s_acctbal decimal(15,2) not null, s_comment varchar(101) not null);
create table partsupp (ps_partkey integer not null, ps_suppkey integer not null,
  ps_availqty integer not null, ps_supplycost decimal(15,2) not null,
  ps_comment varchar(199) not null, primary key (ps_partkey, ps_suppkey));
create table customer (c_custkey integer primary key, c_name varchar(25) not null,
  c_address varchar(40) not null, c_nationkey integer not null, c_phone char(15) not null,
  c_acctbal decimal(15,2) not null, c_mktsegment char(10) not null,
  c_comment varchar(117) not null);
create table orders (o_orderkey integer primary key, o_custkey integer not null,
  o_orderstatus char(1) not null, o_totalprice decimal(15,2) not null, o_orderdate date not null,
  o_orderpriority char(15) not null, o_clerk char(15) not null, o_shippriority integer not null,
  o_comment varchar(79) not null);
create table lineitem (l_orderkey integer not null, l_partkey integer not null,
  l_suppkey integer not null, l_linenumber integer not null, l_quantity decimal(15,2) not null,
  l_extendedprice decimal(15,2) not null, l_discount decimal(15,2) not null,
  l_tax decimal(15,2) not null, l_returnflag char(1) not null, l_linestatus char(1) not null,
  l_shipdate date not null, l_commitdate date not null, l_receiptdate date not null,
  l_shipinstruct char(25) not null, l_shipmode char(10) not null, l_comment varchar(44) not null,
  primary key (l_orderkey, l_linenumber));
"""

# fmt: off
REGIONS = ["AFRICA", "AMERICA", "ASIA", "EUROPE", "MIDDLE EAST"]
NATIONS = [
    ("ALGERIA", 0), ("ARGENTINA", 1), ("BRAZIL", 1), ("CANADA", 1), ("EGYPT", 4), ("ETHIOPIA", 0),
    ("FRANCE", 3), ("GERMANY", 3), ("INDIA", 2), ("INDONESIA", 2), ("IRAN", 4), ("IRAQ", 4),
    ("JAPAN", 2), ("JORDAN", 4), ("KENYA", 0), ("MOROCCO", 0), ("MOZAMBIQUE", 0), ("PERU", 1),
    ("CHINA", 2), ("ROMANIA", 3), ("SAUDI ARABIA", 4), ("VIETNAM", 2), ("RUSSIA", 3),
    ("UNITED KINGDOM", 3), ("UNITED STATES", 1),
]
COLORS = """almond antique aquamarine azure beige bisque black blanched blue blush brown burlywood
    chartreuse chiffon chocolate coral cornflower cream cyan dark deep dim dodger drab firebrick
    floral forest frosted gainsboro ghost goldenrod green grey honeydew hot indian ivory khaki lace
    lavender lawn lemon light lime linen magenta maroon medium metallic midnight mint misty moccasin
    navajo navy olive orange orchid pale papaya peach peru pink plum powder puff purple red rose
    rosy royal saddle salmon sandy seashell sienna sky slate smoke snow spring steel tan thistle
    tomato turquoise violet wheat white yellow""".split()
SIZES = ["STANDARD", "SMALL", "MEDIUM", "LARGE", "ECONOMY", "PROMO"]
FINISHES = ["ANODIZED", "BURNISHED", "PLATED", "POLISHED", "BRUSHED"]
METALS = ["TIN", "NICKEL", "BRASS", "STEEL", "COPPER"]
PACKS = ["SM", "LG", "MED", "JUMBO", "WRAP"]
BOXES = ["CASE", "BOX", "BAG", "JAR", "PKG", "PACK", "CAN", "DRUM"]
SEGMENTS = ["AUTOMOBILE", "BUILDING", "FURNITURE", "MACHINERY", "HOUSEHOLD"]
PRIORITIES = ["1-URGENT", "2-HIGH", "3-MEDIUM", "4-NOT SPECIFIED", "5-LOW"]
INSTRUCTIONS = ["DELIVER IN PERSON", "COLLECT COD", "NONE", "TAKE BACK RETURN"]
MODES = ["REG AIR", "AIR", "RAIL", "SHIP", "TRUCK", "MAIL", "FOB"]
WORDS = """foxes ideas theodolites pinto beans instructions dependencies excuses platelets
    asymptotes courts dolphins sleep wake are cajole haggle nag use boost affix detect integrate
    quickly slowly carefully special pending unusual express furious sly packages accounts requests
    deposits""".split()
# fmt: on
FIRST_DAY = datetime.date(1992, 1, 1)
ORDER_DAYS = 2406
TODAY = (datetime.date(1995, 6, 17) - FIRST_DAY).days


def cents(value):
    sign = "-" if value < 0 else ""
    return f"{sign}{abs(value) // 100}.{abs(value) % 100:02}"


class Rows:
    """A generator that writes each table as a file in COPY text format."""

    def __init__(self, scale, directory):
        self.random = random.Random(7)
        self.directory = directory
        self.days = [
            (FIRST_DAY + datetime.timedelta(n)).isoformat() for n in range(ORDER_DAYS + 200)
        ]
        count = lambda whole: max(20, int(whole * scale))  # noqa: E731
        self.parts, self.suppliers = count(200_000), count(10_000)
        self.customers, self.orders = count(150_000), count(1_500_000)

    def text(self, words):
        return " ".join(self.random.choices(WORDS, k=words))

    def phone(self, nation):
        return (
            f"{nation + 10}-{self.random.randrange(100, 1000)}-{self.random.randrange(100, 1000)}-"
            f"{self.random.randrange(1000, 10000)}"
        )

    def supplier_of(self, part, which):
        """Returns one of the four suppliers of a part."""
        count = self.suppliers
        return (part + which * (count // 4 + (part - 1) // count)) % count + 1

    def price(self, part):
        return 90_000 + part // 10 % 20_001 + 100 * (part % 1_000)

    def write(self, table, rows):
        with open(self.directory / f"{table}.tsv", "w") as file:
            for row in rows:
                file.write("\t".join(map(str, row)) + "\n")

    def write_all(self):
        choice, number = self.random.choice, self.random.randrange
        self.write("region", ((k, name, self.text(5)) for k, name in enumerate(REGIONS)))
        self.write(
            "nation", ((k, name, region, self.text(5)) for k, (name, region) in enumerate(NATIONS))
        )
        self.write("part", (self.part(key) for key in range(1, self.parts + 1)))
        self.write("supplier", (self.supplier(key) for key in range(1, self.suppliers + 1)))
        self.write(
            "partsupp",
            (
                (
                    part,
                    self.supplier_of(part, which),
                    number(1, 10_000),
                    cents(number(100, 100_001)),
                    self.text(12),
                )
                for part in range(1, self.parts + 1)
                for which in range(4)
            ),
        )
        self.write(
            "customer",
            (
                (
                    key,
                    f"Customer#{key:09}",
                    self.text(2),
                    nation,
                    self.phone(nation),
                    cents(number(-99_999, 1_000_000)),
                    choice(SEGMENTS),
                    self.text(8),
                )
                for key in range(1, self.customers + 1)
                for nation in [number(25)]
            ),
        )
        self.write_orders()

    def part(self, key):
        choice, number = self.random.choice, self.random.randrange
        maker = number(1, 6)
        return (
            key,
            " ".join(self.random.sample(COLORS, 5)),
            f"Manufacturer#{maker}",
            f"Brand#{maker}{number(1, 6)}",
            f"{choice(SIZES)} {choice(FINISHES)} {choice(METALS)}",
            number(1, 51),
            f"{choice(PACKS)} {choice(BOXES)}",
            cents(self.price(key)),
            self.text(2)[:23],
        )

    def supplier(self, key):
        nation = self.random.randrange(25)
        comment = "Customer said Complaints" if key % 200 == 7 else self.text(8)
        balance = cents(self.random.randrange(-99_999, 1_000_000))
        return key, f"Supplier#{key:09}", self.text(2), nation, self.phone(nation), balance, comment

    def write_orders(self):
        """Writes orders together with their line items, which determine their price and status."""
        choice, number, days = self.random.choice, self.random.randrange, self.days
        with (
            open(self.directory / "orders.tsv", "w") as orders,
            open(self.directory / "lineitem.tsv", "w") as lines,
        ):
            for n in range(self.orders):
                # Only 8 of every 32 keys are used, and a third of the customers have no orders.
                key, day = n // 8 * 32 + n % 8 + 1, number(ORDER_DAYS - 151)
                customer = number(self.customers) // 3 * 3 + number(1, 3)
                total, states = 0, set()
                for line in range(1, number(1, 8) + 1):
                    part, quantity = number(1, self.parts + 1), number(1, 51)
                    price, discount, tax = quantity * self.price(part), number(11), number(9)
                    shipped, due = day + number(1, 122), day + number(30, 91)
                    received = shipped + number(1, 31)
                    returned = choice("RA") if received <= TODAY else "N"
                    state = "O" if shipped > TODAY else "F"
                    states.add(state)
                    total += price * (100 - discount) * (100 + tax) // 10_000
                    lines.write(
                        f"{key}\t{part}\t{self.supplier_of(part, number(4))}\t{line}\t{quantity}\t"
                        f"{cents(price)}\t0.{discount:02}\t0.{tax:02}\t{returned}\t{state}\t"
                        f"{days[shipped]}\t{days[due]}\t"
                        f"{days[received]}\t{choice(INSTRUCTIONS)}\t"
                        f"{choice(MODES)}\t{choice(WORDS)}\n"
                    )
                state = states.pop() if len(states) == 1 else "P"
                orders.write(
                    f"{key}\t{min(customer, self.customers)}\t{state}\t{cents(total)}\t"
                    f"{days[day]}\t{choice(PRIORITIES)}\tClerk#{number(1, 1_000):09}\t0\t"
                    f"{self.text(6)}\n"
                )


def queries():
    """Returns the text of each query by name."""
    parts = re.split(r"^-- (Q\d+)\n", (HERE / "tpch.sql").read_text(), flags=re.M)[1:]
    return {name: text.strip() for name, text in zip(parts[::2], parts[1::2])}
