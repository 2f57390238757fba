//! Calibrates convergence, repair and failure detection.
