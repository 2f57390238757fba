#!/usr/bin/env bash
# window-ops 0.0.15 (Python): one missing measurement, and there is no moving average ever again
#
# Guess:   The means over two values are missing where one of the two is, as in the rolling means of pandas, whose place it takes.
# Instead: Every later one is missing too. The maximum over the same window is there again.
# Matters: Measurements have gaps: one scrape that failed ends the average for the rest of the series.
. "$(dirname "$0")/lib/run.sh"
pypi numba==0.68.1 numpy==2.4.6 pandas==3.1.2 window-ops==0.0.15

python - >seen <<'PY'
import numpy as np
import pandas as pd
from window_ops.rolling import rolling_max, rolling_mean

latencies = np.array([20, 21, np.nan, 22, 23, 24, 25])
print("mean by pandas:    ", pd.Series(latencies).rolling(2).mean().tolist())
print("mean by window-ops:", rolling_mean(latencies, 2).tolist())
print("max by window-ops: ", rolling_max(latencies, 2).tolist())
PY
expect_lines seen <<'END'
mean by pandas:     [nan, 20.5, nan, nan, 22.5, 23.5, 24.5]
mean by window-ops: [nan, 20.5, nan, nan, nan, nan, nan]
max by window-ops:  [nan, 21.0, nan, 22.0, 23.0, 24.0, 25.0]
END
