#!/usr/bin/env bash
# Installs Ollama and the weights of two small models below the given directory, for `make suite NAME=models`, and prints
# where: `ollama/bin/ollama`, `chat/` and `embed/` are in there.
set -euo pipefail
ollama=0.24.0 hub=2.9.0
chat=HuggingFaceTB/SmolLM2-360M-Instruct embed=sentence-transformers/all-MiniLM-L6-v2
into="$1/models"
wanted="$ollama $chat $embed"
if [ "$(cat "$into/installed" 2>/dev/null)" != "$wanted" ]; then
  command -v micromamba >/dev/null || { echo "error: install micromamba, then run this again" >&2; exit 1; }
  echo "installing Ollama $ollama, $chat and $embed (about 1 GB, once)" >&2
  rm -rf "$into"
  micromamba create --yes --quiet --prefix "$into/ollama" --channel conda-forge "ollama=$ollama=cpu*" >&2
  tools=$("$(dirname "$0")/python.sh" models "huggingface_hub==$hub")
  download() { # a model, a directory, and further files
    "$tools/hf" download --quiet --local-dir "$into/$2" "$1" \
      config.json model.safetensors tokenizer.json tokenizer_config.json special_tokens_map.json "${@:3}" >/dev/null
  }
  download "$chat" chat
  download "$embed" embed modules.json 1_Pooling/config.json
  # Ollama ignores directories, and would take either config.json for the model's. So the two become one.
  python3 - "$into/embed" <<'PYTHON'
import json, os, sys
from pathlib import Path

os.chdir(sys.argv[1])
config, pooling, modules = (
    json.loads(Path(name).read_text()) for name in ("config.json", "1_Pooling/config.json", "modules.json")
)
Path("config.json").write_text(json.dumps(config | pooling))
Path("modules.json").write_text(json.dumps([module | {"path": "."} for module in modules]))
PYTHON
  rm -r "$into/embed/1_Pooling"
  echo "$wanted" >"$into/installed"
fi
echo "$into"
