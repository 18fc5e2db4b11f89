"""Data files as openpyxl, XlsxWriter, pandas and pyarrow write them, read by the commands."""

import csv
import datetime
import decimal
import gzip
import io
import json
import random
import re
import subprocess
import tarfile
import zipfile
from pathlib import Path

import openpyxl
import pandas as pd
import pyarrow as pa
import pyarrow.parquet as pq
import pytest
import xlsxwriter
from rumormill._command import binary

LOCAL = "local --no-page --nodes 1 --rounds 8"
NAMES = ["length", "width", "grade"]
ROWS = [[20.5 + row * 7 % 40, 3 + row * 5 % 13, "long" if row * 7 % 40 >= 20 else "short"] for row in range(40)]
COLUMNS = {
    "length": "numbers from 20.5 to 59.5",
    "width": "numbers from 3 to 15",
    "grade": "the labels: long (20), short (20)",
}


def run(line, code=0):
    ended = subprocess.run(
        [binary(), *line.split()], capture_output=True, encoding="utf-8", timeout=120, stdin=subprocess.DEVNULL
    )
    assert ended.returncode == code, ended.stderr
    return ended


def refusal(line):
    return run(line, code=1).stderr


class Look:
    """What `rumormill look` shows: the number of rows, what each column holds, and the notes."""

    def __init__(self, line):
        first, *lines = run(f"look {line}").stdout.splitlines()
        self.rows = int(first.split()[0])
        self.columns = dict(re.split("  +", line, maxsplit=1) for line in lines if "  " in line)
        self.notes = "\n".join(line for line in lines if "  " not in line)

    def is_the_table(self):
        return (self.rows, list(self.columns.items())) == (len(ROWS), list(COLUMNS.items()))


def frame():
    return pd.DataFrame(ROWS, columns=NAMES)


def write_csv(path, rows, encoding="utf-8", **dialect):
    with open(path, "w", newline="", encoding=encoding) as file:
        csv.writer(file, **dialect).writerows(rows)


def write_lines(path, objects, encoding="utf-8"):
    Path(path).write_text("".join(json.dumps(each) + "\n" for each in objects), encoding=encoding)


def workbook(**sheets):
    book = openpyxl.Workbook()
    book.remove(book.active)
    for name, rows in sheets.items():
        sheet = book.create_sheet(name)
        for row in rows:
            sheet.append(row)
    return book


# One table in every format


def random_table(seed):
    """Rows of numbers, words, dates and truth values, some of them missing, and a class."""
    draw = random.Random(seed)
    words = ["Köln", "a, b", 'the "best"', "x;y", "two words", "größer"]
    kinds = {
        "price": lambda: round(draw.uniform(-5000, 5000), 2),
        "share": lambda: draw.randrange(1001, 9999) / 1000,
        "pieces": lambda: draw.randrange(100, 3000),
        "town": lambda: draw.choice(words),
        "day": lambda: datetime.date(2020, 1, 1) + datetime.timedelta(draw.randrange(2000)),
        "größe": lambda: draw.random() < 0.5,
    }
    names = draw.sample(list(kinds), len(kinds))
    rows = [[None if draw.random() < 0.05 else kinds[name]() for name in names] for _ in range(draw.randrange(50, 90))]
    return [*names, "kind"], [[*row, draw.choice(["früh", "late, very", "7"])] for row in rows]


def write_everywhere(names, rows):
    """Writes a table in each format and dialect. Yields the paths."""
    table = pd.DataFrame(rows, columns=names)
    objects = [dict(zip(names, row, strict=True)) for row in json.loads(json.dumps(rows, default=str))]

    def spelled(number):
        return [names, *([number(cell) if type(cell) in (int, float) else cell for cell in row] for row in rows)]

    swapped = str.maketrans(",.", ".,")
    for path, cells, dialect in [
        ("plain.csv", spelled(str), {"lineterminator": "\n"}),
        ("windows.csv", spelled(str), {"encoding": "utf-8-sig", "quoting": csv.QUOTE_ALL}),
        ("mac.csv", spelled(str), {"lineterminator": "\r", "delimiter": "|"}),
        ("english.csv", spelled(lambda number: f"{number:,}"), {}),
        ("german.csv", spelled(lambda number: f"{number:,}".translate(swapped)), {"delimiter": ";"}),
        ("latin.csv", spelled(lambda number: str(number).translate(swapped)), {"encoding": "cp1252"}),
        ("unicode.tsv", spelled(str), {"delimiter": "\t", "encoding": "utf-16"}),
    ]:
        write_csv(path, cells, **dialect)
        yield path
    table.to_csv("pandas.csv")
    table.to_csv("pandas.csv.gz", index=False)
    table.to_csv("pandas.zip", index=False)
    yield from ["pandas.csv", "pandas.csv.gz", "pandas.zip"]

    workbook(data=[names, *rows]).save("openpyxl.xlsx")
    table.to_excel("pandas.xlsx", engine="xlsxwriter", startrow=2, startcol=1)
    with xlsxwriter.Workbook("1904.xlsx", {"date_1904": True, "default_date_format": "dd/mm/yy"}) as book:
        sheet = book.add_worksheet()
        for line, row in enumerate([names, *rows]):
            sheet.write_row(line, 0, row)
    with zipfile.ZipFile("workbook.zip", "w") as archive:
        archive.write("openpyxl.xlsx")
    yield from ["openpyxl.xlsx", "pandas.xlsx", "1904.xlsx", "workbook.zip"]

    write_lines("plain.jsonl", objects)
    write_lines("wide.jsonl", objects, "utf-16")
    Path("list.json").write_text(json.dumps(objects, indent=2, ensure_ascii=False), encoding="utf-8")
    table.astype({"day": "datetime64[ns]"}).to_json("pandas.jsonl", orient="records", lines=True, date_format="iso")
    yield from ["plain.jsonl", "wide.jsonl", "list.json", "pandas.jsonl"]

    arrow = pa.table(dict(zip(names, map(list, zip(*rows, strict=True)), strict=True)))
    for codec in ["none", "snappy", "gzip", "brotli", "lz4", "zstd"]:
        pq.write_table(arrow, f"{codec}.parquet", compression=codec, row_group_size=20)
        yield f"{codec}.parquet"
    typed = table.astype({"day": "datetime64[ns]", "town": "category", "pieces": "Int16", "share": "float32"})
    typed.set_axis(list(range(len(rows), 0, -1))).to_parquet("pandas.parquet", index=True)
    Path("parts").mkdir()
    Path("parts/_SUCCESS").touch()
    for part, start in enumerate(range(0, len(rows), 25)):
        pq.write_table(arrow.slice(start, 25), f"parts/part-{part}.parquet")
    yield from ["pandas.parquet", "parts"]


def data_hash(path):
    """The hash of all values, labels and classes, by which the nodes of a run compare their data."""
    out = Path(path.replace(".", "-") + ".toml")
    run(f"init --data {path} --model softmax --rounds 8 --out {out}")
    return re.search(r'^data_hash = "(\w{64})"', out.read_text(encoding="utf-8"), re.MULTILINE)[1]


@pytest.mark.parametrize("seed", range(3))
def test_one_table_is_the_same_in_every_format_and_dialect(seed):
    names, rows = random_table(seed)
    first, *others = write_everywhere(names, rows)
    look = Look(first)
    assert (look.rows, list(look.columns)) == (len(rows), names)
    for name in ["price", "share", "pieces"]:
        known = [row[names.index(name)] for row in rows if row[names.index(name)] is not None]
        assert look.columns[name] == f"numbers from {min(known):g} to {max(known):g}"
    run(f"{LOCAL} --data {first} --export model")
    expected = look.columns, data_hash(first), run(f"predict --model model --data {first}").stdout
    for path in others:
        assert Look(path).columns == expected[0], path
        assert (data_hash(path), run(f"predict --model model --data {path}").stdout) == expected[1:], path


def test_texts_and_labels_are_the_same_in_every_format():
    rows = [{"Sentence": f"text {row}", "LABEL": [" good", "bad ", "good", "bad"][row % 4]} for row in range(40)]
    write_lines("texts.jsonl", rows, "utf-16")
    pd.DataFrame(rows).to_csv("texts.tsv", sep="\t", index=False)
    pd.DataFrame(rows).to_excel("texts.xlsx", index=False)
    pd.DataFrame(rows).to_parquet("texts.parquet")
    for suffix in ["jsonl", "tsv", "xlsx", "parquet"]:
        assert Look(f"texts.{suffix} --task classify").columns == {"labels": "the labels: bad (20), good (20)"}


# Workbooks


def test_the_first_visible_table_is_read_and_the_other_sheets_are_named():
    book = workbook(draft=[NAMES, *ROWS[:12]], cover=[["Survey"], ["2025"]], data=[NAMES, *ROWS])
    book["draft"].sheet_state = "hidden"
    book.active = 2
    book.save("book.xlsx")
    look = Look("book.xlsx")
    assert look.is_the_table() and '"data" is read, and not "draft" (hidden), "cover"' in look.notes
    assert Look("book.xlsx --sheet draft").rows == Look("book.xlsx --sheet 1").rows == 12
    assert '"cover", "data"' in refusal("look book.xlsx --sheet other")
    trained = run(f"{LOCAL} --data book.xlsx")
    assert '"draft" (hidden)' in trained.stdout + trained.stderr


def test_charts_and_totals_are_no_data():
    with xlsxwriter.Workbook("book.xlsx") as book:
        tab, sheet, chart = book.add_chartsheet(), book.add_worksheet("data"), book.add_chart({"type": "line"})
        chart.add_series({"values": "=data!$A$2:$A$41"})
        tab.set_chart(chart)
        totals = [{"total_function": "sum", "total_value": sum(row[index] for row in ROWS)} for index in (0, 1)]
        columns = [{"header": name, **total} for name, total in zip(NAMES, [*totals, {}], strict=True)]
        sheet.add_table(0, 0, len(ROWS) + 1, 2, {"data": ROWS, "columns": columns, "total_row": True})
    look = Look("book.xlsx")
    assert look.is_the_table() and "line 42 has totals" in look.notes and "Chart1" in look.notes


def test_a_merged_cell_counts_in_each_of_its_rows():
    index = pd.MultiIndex.from_product([["north", "south"], range(20)], names=["site", "plot"])
    frame().set_axis(index).to_excel("book.xlsx")
    look = Look("book.xlsx")
    assert look.columns["site"] == 'words: "north", "south"' and "merged" in look.notes


@pytest.mark.parametrize("engine", ["openpyxl", "xlsxwriter"])
def test_formulas_without_values_are_named(engine):
    table = frame()
    table.insert(2, "ratio", [f"=A{line}/B{line}" for line in range(2, 42)])
    table.to_excel("book.xlsx", index=False, engine=engine)
    assert "column 3 (ratio) has formulas without computed values" in refusal("look book.xlsx")
    assert Look("book.xlsx --ignore-columns ratio").is_the_table()
    assert "formulas without computed values" in refusal("look book.xlsx --label-column ratio")


def test_error_cells_titles_and_notes_are_named():
    book = workbook(data=[["Survey of 2025"], [], NAMES, *ROWS])
    book["data"]["A6"], book["data"]["F5"] = "#DIV/0!", "measured again in May"
    book.save("book.xlsx")
    look = Look("book.xlsx")
    assert look.is_the_table()
    assert all(note in look.notes for note in ["above the table", "cells with errors", "column 6"]), look.notes


# Parquet and JSON


def test_numbers_that_have_a_type_are_not_guessed_again():
    table = pd.DataFrame({"price": ["1.447,42", "2,5"], "typed": [1.765, 2.125], "kind": ["a", "b"]})
    table.to_excel("table.xlsx", index=False)
    table.to_json("table.jsonl", orient="records", lines=True)
    table.assign(typed=[decimal.Decimal("1.765"), decimal.Decimal("2.125")]).to_parquet("table.parquet")
    table.to_csv("table.csv", index=False)
    for suffix in ["xlsx", "jsonl", "parquet"]:
        columns = Look(f"table.{suffix}").columns
        assert (columns["price"], columns["typed"]) == ("numbers from 2.5 to 1447.42", "numbers from 1.765 to 2.125")
    assert Look("table.csv").columns["typed"] == "numbers from 1765 to 2125"


@pytest.mark.parametrize("unit", ["s", "ms", "us", "ns"])
def test_durations_and_times_of_day_are_days_in_each_unit(unit):
    took = pa.array([datetime.timedelta(hours=6), datetime.timedelta(days=2)], pa.duration(unit))
    at = pa.array([datetime.time(6), datetime.time(12)], (pa.time32 if unit in ["s", "ms"] else pa.time64)(unit))
    pq.write_table(pa.table({"took": took, "at": at, "kind": ["a", "b"]}), "table.parquet")
    columns = Look("table.parquet").columns
    assert (columns["took"], columns["at"]) == ("numbers from 0.25 to 2", "numbers from 0.25 to 0.5")


@pytest.mark.parametrize("old, new", [("workbook.xml", "book.xml"), ("/", "\\")])
def test_a_workbook_is_known_whatever_its_parts_are_called(old, new):
    frame().to_excel("usual.xlsx", index=False)
    with zipfile.ZipFile("usual.xlsx") as usual, zipfile.ZipFile("other.xlsx", "w") as other:
        for name in usual.namelist():
            part = usual.read(name)
            other.writestr(name.replace(old, new), part if old == "/" else part.replace(old.encode(), new.encode()))
    assert Look("other.xlsx").is_the_table()


def test_the_labels_stay_last_beside_an_index_and_partitions():
    table = frame()
    table.insert(0, "site", ["New York", "Bonn"] * 20)
    table.set_index("site").to_parquet("indexed.parquet")
    table.to_parquet("by-site", partition_cols=["site"])
    table.to_parquet("by-grade", partition_cols=["grade"])
    pq.write_to_dataset(pa.Table.from_pandas(table).replace_schema_metadata(), "of-arrow", partition_cols=["site"])
    for path in ["indexed.parquet", "by-site", "by-grade", "of-arrow"]:
        assert Look(path).columns == {"site": 'words: "Bonn", "New York"', **COLUMNS}, path


def test_the_labels_stay_last_if_rows_have_other_keys():
    rows = [dict(zip(NAMES, row, strict=True)) for row in ROWS]
    del rows[0]["width"]
    rows[5]["checked"] = 1
    write_lines("table.jsonl", rows)
    look = Look("table.jsonl")
    assert (look.rows, look.columns) == (40, {**COLUMNS, "checked": "numbers from 1 to 1"})


def test_a_table_of_numbers_may_have_a_column_of_texts():
    pd.concat([pd.DataFrame({"text": [f"row {row}" for row in range(40)]}), frame()], axis=1).to_parquet("a.parquet")
    assert Look("a.parquet --ignore-columns text").is_the_table()
    run(f"{LOCAL} --data a.parquet --label-column grade")
    assert "40 rows, accuracy" in run("predict --data a.parquet").stderr


def test_json_of_another_shape_gets_advice():
    frame().to_json("columns.json")
    frame().to_json("indented.json", indent=2)
    for path in ["columns.json", "indented.json"]:
        assert 'orient="records"' in refusal(f"look {path}")
    Path("broken.jsonl").write_text('{"a": 1, "b": 2}\n{"a": 1,}\n')
    assert "line 2, character 9: trailing comma" in refusal("look broken.jsonl")


# Tables


def test_repeated_names_are_left_out():
    write_csv("joined.csv", [NAMES, *ROWS[:25], NAMES, *ROWS[25:]])
    look = Look("joined.csv")
    assert look.is_the_table() and "repeat the names" in look.notes


def test_empty_cells_are_filled_unless_a_flag_says_otherwise():
    write_csv("gaps.csv", [NAMES, *ROWS, ["", 5, "long"], [30, 5, ""]])
    look = Look("gaps.csv")
    assert look.rows == 41 and "mean: 1, in length" in look.notes and "the first in line 43" in look.notes
    assert Look("gaps.csv --missing drop").is_the_table()
    assert "line 42, column 1" in refusal("look gaps.csv --missing error")
    run(f"{LOCAL} --data gaps.csv")


def test_a_last_column_with_few_labels_or_none_is_named():
    write_csv("few.csv", [[*NAMES, "remark"], *([*row, "odd" if row[1] == 3 else ""] for row in ROWS)])
    assert "most rows have no label in column 4 (remark)" in refusal("look few.csv")
    assert Look("few.csv --missing drop").rows == 4
    write_csv("none.csv", [[*NAMES, "remark"], *([*row, ""] for row in ROWS)])
    assert "--label-column" in refusal("look none.csv")


def test_labels_that_are_hardly_classes_get_advice():
    write_csv("table.csv", [NAMES, *ROWS])
    assert "--task regression" in Look("table.csv --label-column length").notes


def test_limits_and_times_of_day_are_numbers():
    rows = [["<25" if row[0] < 25 else row[0], f"{line % 24}:{line:02}", row[2]] for line, row in enumerate(ROWS)]
    write_csv("table.csv", [["length", "clock", "grade"], *rows])
    look = Look("table.csv")
    assert look.columns["length"] == "numbers from 25 to 59.5" and '"<25"' in look.notes
    assert look.columns["clock"].startswith("numbers from 0 to 0.97")


def test_a_separator_at_the_end_of_each_line_is_no_column():
    write_csv("table.csv", [[*row, ""] for row in ROWS])
    assert list(Look("table.csv").columns.values()) == list(COLUMNS.values())


def test_targets_that_depend_on_the_decimal_mark_need_the_flag():
    write_csv("rents.tsv", [["area", "rent"], *([area, f"{20 * area:,}"] for area in range(60, 99))], delimiter="\t")
    assert "--decimal" in refusal("look rents.tsv --task regression")
    assert Look("rents.tsv --task regression --decimal point").columns["rent"].endswith("from 1200 to 1960")


def test_the_points_of_dates_are_no_decimal_marks():
    rows = [[f"{13 + line % 15}.02.2025", f"1,{line + 100}", row[2]] for line, row in enumerate(ROWS)]
    write_csv("table.csv", [["day", "mass", "grade"], *rows], delimiter=";")
    assert "--decimal" in refusal("look table.csv")
    assert Look("table.csv --decimal comma").columns["mass"] == "numbers from 1.1 to 1.139"
    run(f"{LOCAL} --data table.csv --decimal comma")
    run("predict --data table.csv --decimal comma")


def test_spellings_of_a_class_are_one_class():
    labels = ["caf\u00e9", "cafe\u0301", "<=50K", ">50K"]
    write_csv("table.csv", [NAMES, *([*row[:2], labels[line % 4]] for line, row in enumerate(ROWS))])
    look = Look("table.csv")
    assert look.columns["grade"].endswith("(20)") and "warning" not in look.notes
    write_csv("table.csv", [NAMES, *ROWS, [30, 5, "Long."]])
    assert Look("table.csv").columns["grade"] == "the labels: long (21), short (20)"


# Texts and conversations


def test_a_second_column_of_texts_is_named():
    rows = [[f"question {row}?", f"answer {row}.", row % 2] for row in range(20)]
    write_csv("pairs.tsv", [["question", "sentence", "label"], *rows], delimiter="\t")
    assert "--text-column question,sentence reads both" in refusal("look pairs.tsv --task classify")
    assert "left out" not in Look("pairs.tsv --text-column question,sentence").notes


def test_labels_under_other_keys_and_null_labels_are_found_or_named():
    write_lines("a.jsonl", [{"text": f"text {row}", "labels": None if row == 6 else row % 2} for row in range(21)])
    look = Look("a.jsonl")
    assert look.columns["labels"] == "the labels: 0 (10), 1 (10)" and "null" in look.notes and "line 7" in look.notes
    write_lines("b.jsonl", [{"text": f"text {row}", "mood": row % 2} for row in range(20)])
    assert "does not read: mood" in Look("b.jsonl").notes
    assert Look("b.jsonl --label-column mood").columns == look.columns


def test_keys_of_a_conversation_count_or_are_named():
    row = {"prompt": "Hi?", "completion": "Hello.", "system": "Be brief.", "history": [["A?", "B."]], "source": "x"}
    write_lines("chat.jsonl", [{**row, "label": True}, {**row, "label": False, "system": None}])
    notes = Look("chat.jsonl").notes
    assert "does not read: source;" in notes and "are not learned: 1" in notes


# Predictions


def test_predict_names_labels_that_the_model_does_not_know():
    write_csv("train.csv", [NAMES, *ROWS])
    write_csv("test.csv", [NAMES, *([*row[:2], row[2] + "er"] for row in ROWS)])
    run(f"{LOCAL} --data train.csv")
    assert 'does not know their labels: "longer", "shorter"' in run("predict --data test.csv").stderr
    assert "test.csv: label" in refusal(f"{LOCAL} --data train.csv --test test.csv")


def test_columns_without_names_keep_their_order():
    rows = [[line % 3, *row] for line, row in enumerate(ROWS)]
    outputs = []
    for names in (["x", "", "", "grade"], ["x", *NAMES]):
        write_csv("table.csv", [names, *rows])
        run(f"{LOCAL} --data table.csv")
        outputs.append(run("predict --data table.csv").stdout)
    assert outputs[0] == outputs[1]


def test_text_stays_text_in_terminals_and_spreadsheets():
    written = {"=1+1": "'=1+1", "@SUM(A1)": "'@SUM(A1)", "\x1b[31mred": "\ufffd[31mred", "-1.5": "-1.5", "-": "-"}
    labels = list(written)
    rows = [[labels[line % 5], *row[:2], labels[line % 2 * 2]] for line, row in enumerate(ROWS)]
    write_csv("table.csv", [["id", "\x1b]0;title\x07", *NAMES[1:]], *rows])
    ended = [
        run(line) for line in ["look table.csv", f"{LOCAL} --data table.csv", "predict --data table.csv --keep id"]
    ]
    assert not any(code in each.stdout + each.stderr for each in ended for code in "\x1b\x07")
    _, *cells = csv.reader(io.StringIO(ended[-1].stdout))
    assert [row[0] for row in cells[:5]] == list(written.values())
    assert {row[1] for row in cells} <= set(written.values())


# Packings and limits


def test_packings_are_read_or_named():
    write_csv("table.csv", [NAMES, *ROWS])
    with zipfile.ZipFile("mac.zip", "w") as archive:
        for name in ["data/table.csv", "data/.DS_Store", "__MACOSX/data/._table.csv"]:
            archive.write("table.csv", name)
    assert Look("mac.zip").is_the_table()
    with tarfile.open("table.tar.gz", "w:gz") as archive:
        archive.add("table.csv")
    assert "unpack it" in refusal("look table.tar.gz")
    Path("pointer.csv").write_text(f"version https://git-lfs.github.com/spec/v1\noid sha256:{64 * '0'}\nsize 9\n")
    assert "git lfs pull" in refusal("look pointer.csv")


@pytest.mark.parametrize(
    ("name", "parts", "says"),
    [
        ("line.csv.gz", ("", "1", 40_000_000, ""), "line 1 has more than 33554432 bytes"),
        ("line.jsonl.gz", ('{"text": "', "a", 40_000_000, '"}'), "line 1 has more than 33554432 bytes"),
        ("columns.csv.gz", ("", "1,", 1 << 20, "1"), "more than 1048576 columns"),
        ("columns.json.gz", ("[{", '"a": 1,', 1 << 20, '"b": 2}]'), "more than 1048576 columns"),
    ],
)
def test_a_line_past_the_limits_is_refused(name, parts, says):
    start, repeated, times, end = parts
    Path(name).write_bytes(gzip.compress((start + repeated * times + end).encode(), 1))
    assert says in refusal(f"look {name}")


def test_a_file_that_declares_too_much_is_refused_unread():
    with zipfile.ZipFile("large.zip", "w") as archive:
        archive.writestr("table.csv", "1,a\n")
        archive.filelist[0].file_size = 5 << 30
    assert "more than 4294967296 bytes" in refusal("look large.zip")
    pq.write_table(pa.table({f"c{column}": pa.nulls(1 << 20) for column in range(257)}), "large.parquet")
    assert "more than 268435456 cells" in refusal("look large.parquet")


def test_a_released_run_on_a_delta_table_keeps_its_deleted_rows():
    Path("t/_delta_log").mkdir(parents=True)
    for name in "old", "new":
        frame().to_parquet(f"t/{name}.parquet")
    Path("t/_delta_log").rename("log")
    run("init --members 1 --rounds 8 --model softmax --data t")
    Path("log/00.json").write_text('{"add": {"path": "new.parquet"}}')
    Path("log").rename("t/_delta_log")
    node = "node --no-page --no-mdns --listen 127.0.0.1:0 --data-dir"
    settings = Path("run.toml").read_text().replace("version = 21", "version = 20")
    Path("run.toml").write_text(settings.replace("early_s = 120", ""))
    assert "finished" in run(f"{node} a").stdout
    run("continue --data-dir a --rounds 8")
    assert "as the release that made it did" in run(f"{node} b --run continued.toml").stderr
    frame()[1:].to_parquet("t/old.parquet")
    assert "run.data_hash" in refusal(f"{node} c --run continued.toml")


def write_splits(**splits):
    Path("t").mkdir()
    for name, rows in splits.items():
        rows.to_parquet(f"t/{name}-00000-of-00001.parquet", index=False)


@pytest.mark.parametrize(
    ("others", "rows", "says"),
    [
        ({"test": frame()[:9]}, "40 rows to train on, 9 held out", "split of test-0"),
        ({"test": frame()[:9], "validation": frame()[:7]}, "40 rows to train on, 7 held out", "split of validation-0"),
        ({"test": frame().drop(columns="grade")}, "30 rows to train on, 10 held out", "warning: the split of test-0"),
        ({"test": frame().assign(grade="-1")}, "30 rows to train on, 10 held out", "warning: the split of test-0"),
    ],
)
def test_only_the_train_split_of_a_folder_is_trained_on(others, rows, says):
    write_splits(train=frame(), **others)
    assert Look("t").is_the_table() and "not trained on: test-0" in Look("t").notes
    said = run(f"{LOCAL} --model softmax --data t").stderr
    assert rows in said and says in said


@pytest.mark.parametrize("data", ["t", "t --shards own", "other.parquet --test t"])
def test_a_run_of_0_4_0_on_a_folder_with_splits_keeps_its_rows(data):
    # That release read these files as they are read under other names.
    write_splits(a=frame()[:9], b=frame())
    frame().to_parquet("other.parquet")
    run(f"init --members 1 --rounds 8 --model softmax --data {data}")
    run("node --no-page --no-mdns --listen 127.0.0.1:0")
    before = [run(line).stdout for line in ("eval", "eval --data other.parquet")]
    for old, new in ("a", "test"), ("b", "train"):
        Path(f"t/{old}-00000-of-00001.parquet").rename(f"t/{new}-00000-of-00001.parquet")
    assert [run(line).stdout for line in ("eval", "eval --data other.parquet")] == before
    assert "test splits are trained on" in run("node --no-page --no-mdns --listen 127.0.0.1:0").stderr


def test_a_delta_table_that_is_partitioned_by_its_last_column_has_its_labels_there():
    schema = json.dumps({"type": "struct", "fields": [{"name": name} for name in NAMES]})
    actions = [{"metaData": {"schemaString": schema, "partitionColumns": ["grade"]}}]
    for grade, rows in frame().groupby("grade"):
        Path(f"t/grade={grade}").mkdir(parents=True)
        table = pa.Table.from_pandas(rows.drop(columns="grade"), preserve_index=False)
        pq.write_table(table.replace_schema_metadata(), f"t/grade={grade}/0.parquet")
        actions.append({"add": {"path": f"grade={grade}/0.parquet"}})
    Path("t/_delta_log").mkdir()
    Path("t/_delta_log/00.json").write_text("\n".join(map(json.dumps, actions)))
    assert Look("t").is_the_table()
