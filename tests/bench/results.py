"""The table in which a benchmark reports its figures, and the statistics behind them."""

import dataclasses
import json
import os
import pathlib
import statistics

# If this variable is set, `Table.publish` also writes the table to the JSON file that it names.
OUTPUT_VARIABLE = "BASALT_BENCH_OUTPUT"
RATIO = "Ratio"


def alternate(rounds, servers, sample):
    """Calls `sample` for each server in every round, and returns the results by server title."""
    samples = [[sample(server) for server in servers] for _ in range(rounds)]
    return {server.title: figures for server, figures in zip(servers, zip(*samples))}


def median_ratio(values, references):
    """Returns the median of the ratios within each round, which cancels drift in speed."""
    return statistics.median(a / max(b, 1e-9) for a, b in zip(values, references))


def show(work, unit, figures, base):
    """Prints the minimum, median and maximum of each side's rounds, and of its ratios to `base`."""

    def line(label, values):
        spread = (min(values), statistics.median(values), max(values))
        columns = " ".join(f"{value:10.{0 if value >= 1000 else 2}f}" for value in spread)
        print(f"{work:26} {unit:9} {label:22} {columns}", flush=True)

    for name, values in figures.items():
        line(name, values)
    for name, values in figures.items():
        if name != base:
            line(f"{base} / {name}", [a / max(b, 1e-9) for a, b in zip(figures[base], values)])


def format_number(value):
    """Returns a count in full, and a measurement with up to three significant digits."""
    if isinstance(value, int) or value == 0:
        return f"{value:,.0f}"
    rounded = float(f"{value:.3g}")
    return f"{rounded:,.0f}" if abs(rounded) >= 100 else f"{rounded:g}"


def format_cell(value, unit, column):
    if value is None:
        return ""
    if RATIO.lower() in column.lower().split():
        return f"{value:.{2 if value < 2 else 1}f}"
    return f"{format_number(value)} {unit}".strip()


@dataclasses.dataclass
class Table:
    """Rows of figures. Columns appear in the order of their first use, and ratios have no unit."""

    # The title of the column of row names.
    heading: str
    # Sentences with the parameters of the run, such as the number of rows.
    note: str = ""
    # By row name, the row's "unit" and its "values" by column title.
    rows: dict = dataclasses.field(default_factory=dict)

    def add(self, name, values, unit=""):
        """Adds a row, or further columns to one. A value of None leaves its cell empty."""
        row = self.rows.setdefault(name, {"unit": unit, "values": {}})
        for column, value in values.items():
            if value is not None:
                row["values"][column] = value if isinstance(value, int) else float(f"{value:.5g}")

    def compare(self, name, unit, rounds):
        """Adds the median of each server's `rounds`, and the ratio of Basalt to PostgreSQL."""
        values = {title: float(statistics.median(figures)) for title, figures in rounds.items()}
        if "PostgreSQL" in rounds:
            values[RATIO] = median_ratio(rounds["Basalt"], rounds["PostgreSQL"])
        self.add(name, values, unit)

    def markdown(self):
        columns = dict.fromkeys(column for row in self.rows.values() for column in row["values"])
        columns = sorted(columns, key=lambda column: column == RATIO)
        lines = [f"| {self.heading} | {' | '.join(columns)} |", "|---|" + "--:|" * len(columns)]
        for name, row in self.rows.items():
            cells = (format_cell(row["values"].get(of), row["unit"], of) for of in columns)
            lines.append(f"| {name} | {' | '.join(cells)} |".replace("  ", " "))
        return "\n".join(lines)

    def publish(self):
        """Prints the table and hands it to report.py. Call it only once the results are checked."""
        print(f"\n{self.markdown()}\n\n{self.note}", flush=True)
        if path := os.environ.get(OUTPUT_VARIABLE):
            pathlib.Path(path).write_text(json.dumps(dataclasses.asdict(self)))
