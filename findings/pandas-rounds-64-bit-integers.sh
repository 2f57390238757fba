#!/usr/bin/env bash
# pandas 3.1.2 (Python): one null rounds the 64-bit ids and timestamps of a history, even in struct and Int64 columns
#
# Guess:   Only plain integer columns with nulls become floats. A struct column or the dtype "Int64" keeps integers exact.
# Instead: read_parquet converts the integers in a struct column to floats if one row has no struct, unless the file
#          declares them "not null". read_json converts through floats even when the result has the dtype "Int64".
# Matters: The dots of two nodes become equal, and nanosecond timestamps are off by up to 128 ns. Pass
#          dtype_backend="pyarrow", and to read_json also engine="pyarrow".
. "$(dirname "$0")/lib/run.sh"
pypi pandas==3.1.2 pyarrow==26.0.1 numpy==2.4.6

python - >seen <<'PYTHON'
import pandas, pyarrow, pyarrow.parquet

one = {"actor": 17293822569102704641, "seq": 1}
two = {"actor": 17293822569102704642, "seq": 1}


def show(label, dots, nullable=True, **how):
    dot = pyarrow.struct([pyarrow.field(name, pyarrow.uint64(), nullable) for name in ("actor", "seq")])
    seen = pyarrow.array([[one]] * len(dots), pyarrow.list_(dot))
    table = pyarrow.table({"dot": pyarrow.array(dots, dot), "seen": seen})
    pyarrow.parquet.write_table(table, "history.parquet")
    history = pandas.read_parquet("history.parquet", **how)
    first, second = history["dot"][0], history["dot"][1]
    print(f"{label}: {first['actor']}, the two are equal: {first == second},",
          f"the first was seen: {first == history['seen'][0][0]}")


show("every row has a dot   ", [one, two])
show("one row has none      ", [one, two, None])
show("none, numbers not null", [one, two, None], nullable=False)
show("none, read by pyarrow ", [one, two, None], dtype_backend="pyarrow")
PYTHON
expect_lines seen <<'END'
every row has a dot   : 17293822569102704641, the two are equal: False, the first was seen: True
one row has none      : 1.7293822569102705e+19, the two are equal: True, the first was seen: False
none, numbers not null: 17293822569102704641, the two are equal: False, the first was seen: True
none, read by pyarrow : 17293822569102704641, the two are equal: False, the first was seen: True
END

python - >seen <<'PYTHON'
import io
import pandas

json = b'{"done": 1750000000123456789}\n{"done": null}\n'
csv = b'id,done\n1,1750000000123456789\n2,\n'


def show(call, read, file, **how):
    done = read(io.BytesIO(file), **how)["done"]
    print(f"{call:62} {done.dtype}: {done[0]}")


print("written".ljust(62), "1750000000123456789")
show('read_json(dtype={"done": "Int64"})', pandas.read_json, json, lines=True, dtype={"done": "Int64"})
show('read_json(dtype_backend="pyarrow")', pandas.read_json, json, lines=True, dtype_backend="pyarrow")
show('read_csv(dtype={"done": "Int64"})', pandas.read_csv, csv, dtype={"done": "Int64"})
show('read_json(engine="pyarrow", dtype_backend="pyarrow")', pandas.read_json, json,
     lines=True, engine="pyarrow", dtype_backend="pyarrow")
PYTHON
expect_lines seen <<'END'
written                                                        1750000000123456789
read_json(dtype={"done": "Int64"})                             Int64: 1750000000123456768
read_json(dtype_backend="pyarrow")                             int64[pyarrow]: 1750000000123456768
read_csv(dtype={"done": "Int64"})                              Int64: 1750000000123456789
read_json(engine="pyarrow", dtype_backend="pyarrow")           int64[pyarrow]: 1750000000123456789
END
