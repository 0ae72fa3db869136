//! qtalk's qmux and qtalk's calls, byte for byte.
