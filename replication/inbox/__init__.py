"""The controller's requests, as a broker receives them."""
