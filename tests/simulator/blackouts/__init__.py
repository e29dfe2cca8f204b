"""Power losses of all brokers at every step of an application, judged by the guarantees."""
