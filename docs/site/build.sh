#!/usr/bin/env bash
# Makes a site of the repository's pages, to read in a browser or to put on any web server: docs/site/build.sh [FOLDER].
# It links to nothing outside itself but what a page names. Needs pandoc.
set -euo pipefail
out=$(realpath -m "${1:-chinwag-site}")
cd "$(dirname "$0")/../.."
command -v pandoc >/dev/null || { echo "pandoc is needed: apt-get install pandoc" >&2; exit 2; }

git ls-files '*.md' | while read -r page; do
  to=$out/${page%.md}.html
  to=${to/%README.html/index.html}
  top=$(dirname "$page" | sed 's,[^/.][^/]*,..,g')
  mkdir -p "$(dirname "$to")"
  pandoc "$page" --from gfm --to html5 --standalone --lua-filter docs/site/page.lua --css "$top/docs/site/style.css" \
    --variable "include-before=<nav><a href=\"$top/index.html\">chinwag</a> <a href=\"$top/docs/index.html\">Documentation</a> \
<a href=\"$top/docs/glossary.html\">Glossary</a></nav>" \
    --output "$to"
done

# What pages link to comes along. A link that leads nowhere is an error.
{
  echo docs/site/style.css
  find "$out" -name '*.html' | while read -r page; do
    grep -oE '(href|src)="[^"#:]+["#]' "$page" | sed -E 's/^[a-z]+="//; s/["#]$//' |
      while read -r link; do realpath -m --relative-to "$out" "$(dirname "$page")/$link"; done
  done
} | sort -u | while read -r file; do
  [ -e "$out/$file" ] || cp -r --parents "$file" -t "$out"
done
echo "$out/index.html"
