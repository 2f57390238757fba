#!/usr/bin/env bash
# edn-data 1.2.2, jsedn 0.4.1 (JavaScript) and edn_format 0.8.0 (Python): the readers silently return only the first operation of a Jepsen history
#
# Guess:   Reading a file with one operation a line gives all of them, or an error, as a JSON parser has it.
# Instead: They return the first value of the text and ignore what follows it.
# Matters: A history of one operation is consistent under every model, so a checker fed this way passes everything. Put
#          the text in square brackets; edn_format also has loads_all().
. "$(dirname "$0")/lib/run.sh"
npm_packages edn-data@1.2.2 jsedn@0.4.1
pypi edn_format==0.8.0

cat >history.edn <<'EDN'
{:index 0, :type :invoke, :process 0, :f :write, :value 3}
{:index 1, :type :ok, :process 0, :f :write, :value 3}
{:index 2, :type :invoke, :process 1, :f :read, :value nil}
{:index 3, :type :ok, :process 1, :f :read, :value 1}
EDN
node - >seen <<'JS'
const { parseEDNString } = require("edn-data");
const jsedn = require("jsedn");

const history = require("fs").readFileSync("history.edn", "utf8");
const simple = { mapAs: "object", keywordAs: "string" };
console.log("edn-data   read up to index", parseEDNString(history, simple).index);
console.log("jsedn      read up to index", jsedn.toJS(jsedn.parse(history))[":index"]);
console.log("edn-data   in brackets:", parseEDNString(`[${history}]`, simple).length, "operations");
console.log("jsedn      in brackets:", jsedn.toJS(jsedn.parse(`[${history}]`)).length, "operations");
JS
python - >>seen <<'PYTHON'
import edn_format

history = open("history.edn").read()
print("edn_format read up to index", edn_format.loads(history)[edn_format.Keyword("index")])
print("edn_format with loads_all:", len(edn_format.loads_all(history)), "operations")
PYTHON
expect_lines seen <<'END'
edn-data   read up to index 0
jsedn      read up to index 0
edn-data   in brackets: 4 operations
jsedn      in brackets: 4 operations
edn_format read up to index 0
edn_format with loads_all: 4 operations
END
