//! Tests of the rules as a whole, in network namespaces of their own.
