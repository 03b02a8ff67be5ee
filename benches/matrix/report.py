"""A line for each cell, and the table of the manual."""

from .build import ROOT
from .features import FEATURES, INTERFACES, Input
from .measure import Cell

# `cargo xtask figures` writes the page anew from its template, so both get the table.
_PAGES = ROOT / "docs/performance.md", ROOT / "xtask/src/figures/page.template"
_OPEN, _CLOSE = "<!-- matrix -->", "<!-- /matrix -->"
_UNITS = {"keys": "keys", "value_bytes": "bytes", "callers": "callers", "elements": "elements"}


def line(cell: Cell) -> str:
    text = f"{cell.feature:14}{cell.interface:11}{_inputs(cell.feature, [cell.input]):>16}"
    for index, name in enumerate(("wall", "client CPU", "server CPU")):
        ratio = f" ({_figure(cell.ratio[index])})" if cell.ratio else ""
        text += f"  {name} {f'{cell.ours[index] * 1e6:,.0f} µs{ratio}':20}"
    return f"{text}beside {cell.beside}" if cell.ratio else text.rstrip()


def table(cells: list[Cell]) -> str:
    """Each column names its usual peer, and a cell names any other."""
    usual = {}
    for interface in INTERFACES:
        if peers := {cell.beside for cell in cells if cell.interface == interface}:
            usual[interface] = next((name for name in ("etcd", "Redis") if name in peers), None)
    titles = [INTERFACES[interface] + (f" / {peer}" if peer else "") for interface, peer in usual.items()]
    rows = [["feature", "small / large", *titles], ["---"] * (2 + len(usual))]
    for name, feature in FEATURES.items():
        if row := [cell for cell in cells if cell.feature == name]:
            texts = [_text([cell for cell in row if cell.interface == column], peer) for column, peer in usual.items()]
            rows.append([feature.label, _inputs(name, list(dict.fromkeys(cell.input for cell in row))), *texts])
    return "\n".join(f"| {' | '.join(row)} |" for row in rows)


def write(text: str) -> None:
    for page in _PAGES:
        before, rest = page.read_text().split(_OPEN)
        page.write_text(f"{before}{_OPEN}\n\n{text}\n\n{rest[rest.index(_CLOSE) :]}")


def _text(cells: list[Cell], usual_peer: str | None) -> str:
    def figure(cell: Cell) -> str:
        if cell.ratio is None:
            return f"{_figure(cell.ours.wall * 1000)} ms"
        text = _figure(cell.ratio.wall)
        return f"**{text}**" if float(text) > 1 and cell.beside not in FEATURES else text

    text = " / ".join(map(figure, cells))
    if not cells or (beside := cells[0].beside) in (usual_peer, None):
        return text
    return f"{text} (own `{beside}`)" if beside in FEATURES else f"{text} ({beside})"


def _inputs(feature: str, inputs: list[Input]) -> str:
    small, large = FEATURES[feature].inputs
    field = next(field for field in _UNITS if getattr(small, field) != getattr(large, field))
    return f"{' / '.join(f'{getattr(size, field):,}' for size in inputs)} {_UNITS[field]}"


def _figure(number: float) -> str:
    return f"{number:.{0 if number >= 9.95 else 1 if number >= 0.095 else 2}f}"
