//! `kvorum import --from redis://` and `kvorum export --to redis://`.
