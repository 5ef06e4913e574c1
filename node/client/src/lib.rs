//! Connects a vehicle or device to its containers in a Godwit mesh.
