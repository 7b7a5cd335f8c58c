"""The baselines, load generators and process measurements that several benches share."""
