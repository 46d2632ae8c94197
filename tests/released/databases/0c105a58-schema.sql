-- The schema of exosphere, version 1. It needs PostgreSQL 13, and no extension.
--
-- A role that only emits needs:    GRANT USAGE ON SCHEMA exosphere TO backend;
-- Unless they own it, nodes also:  GRANT ALL ON ALL TABLES IN SCHEMA exosphere TO app;

CREATE SCHEMA IF NOT EXISTS exosphere;

CREATE TABLE exosphere.settings (
    version integer PRIMARY KEY,
    -- The first node sets this. Two clusters would delete each other's events.
    cluster text,
    -- For how long a repeated call gets its first outcome.
    keep_calls interval NOT NULL DEFAULT '30 days' CHECK (keep_calls BETWEEN '1 minute' AND '100 years')
);
INSERT INTO exosphere.settings (version) VALUES (1);

-- What the relay must do, or has done in the last seconds.
CREATE TABLE exosphere.outbox (
    id bigint GENERATED ALWAYS AS IDENTITY PRIMARY KEY,
    -- Ids repeat after a restore, so nodes recognize a row by this.
    key uuid NOT NULL DEFAULT gen_random_uuid(),
    -- 'topic' or 'user' for a message, or 'recheck'.
    kind text NOT NULL,
    -- The name of the topic or of the user.
    target text NOT NULL,
    message text NOT NULL,
    at timestamptz NOT NULL DEFAULT clock_timestamp()
) WITH (vacuum_truncate = false); -- Truncating would lock the table.

-- The version of each shared state. Rows stay, so that a list that is made again repeats no version.
CREATE TABLE exosphere.states (
    topic text COLLATE "C" PRIMARY KEY,
    version bigint NOT NULL,
    changed_by xid8
) WITH (fillfactor = 70);

-- The outcome of each call, as JSON. A call with an empty answer has neither.
CREATE TABLE exosphere.calls (
    id text COLLATE "C" PRIMARY KEY,
    -- Of the call's name and data.
    digest bigint NOT NULL,
    answer text,
    refusal text,
    at timestamptz NOT NULL DEFAULT now()
);
CREATE INDEX ON exosphere.calls (at);


-- For applications.

CREATE FUNCTION exosphere.emit(topic text, event text, data jsonb DEFAULT NULL) RETURNS void
LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    PERFORM exosphere._enqueue('topic', exosphere._topic(topic), exosphere._event(event, data));
END $$;

CREATE FUNCTION exosphere.emit_to_user(name text, event text, data jsonb DEFAULT NULL) RETURNS void
LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    PERFORM exosphere._enqueue('user', exosphere._user(name), exosphere._event(event, data));
END $$;

-- Returns the new version. The topic stays locked until the transaction ends.
CREATE FUNCTION exosphere.change(topic text, event text, data jsonb DEFAULT NULL) RETURNS bigint
LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    RETURN exosphere._change(exosphere._topic(topic), '"change":' || exosphere._event(event, data));
END $$;

CREATE FUNCTION exosphere.invalidate(topic text) RETURNS bigint
LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    RETURN exosphere._change(exosphere._topic(topic), '"reset":true');
END $$;

-- Takes a turn among the calls of a topic, until the transaction ends.
CREATE FUNCTION exosphere.lock(topic text) RETURNS void
LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    PERFORM exosphere._lock(exosphere._topic(topic));
END $$;

CREATE FUNCTION exosphere.recheck(name text) RETURNS void
LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    PERFORM exosphere._enqueue('recheck', exosphere._user(name), '');
END $$;


-- Checks. What no node could publish must fail its transaction.

CREATE FUNCTION exosphere._sized(what text, value text, most integer) RETURNS text LANGUAGE plpgsql AS $$
DECLARE
    bytes integer := coalesce(octet_length(convert_to(value, 'UTF8')), 0);
BEGIN
    IF bytes NOT BETWEEN 1 AND most THEN
        RAISE invalid_parameter_value USING MESSAGE =
            format('exosphere: %s has %s bytes, and must have 1 to %s', what, bytes, most);
    END IF;
    RETURN value;
END $$;

CREATE FUNCTION exosphere._topic(topic text) RETURNS text LANGUAGE plpgsql AS $$
BEGIN
    IF exosphere._sized('the topic', topic, 255) !~ E'^(/[^/\\u0001-\\u001f\\u007f]+)+$'
        -- The control characters above ASCII, whatever the database's encoding is.
        OR encode(convert_to(topic, 'UTF8'), 'hex') ~ '^(?:..)*c2[89]'
    THEN
        RAISE invalid_parameter_value USING
            MESSAGE = format('exosphere: the topic %s is not a path such as "/orders/7"', to_json(topic)),
            HINT = 'It has no empty segment and no control character. To reach a user, call exosphere.emit_to_user.';
    END IF;
    RETURN topic;
END $$;

CREATE FUNCTION exosphere._user(name text) RETURNS text LANGUAGE plpgsql AS $$
BEGIN
    RETURN exosphere._sized('the name of the user', name, 256);
END $$;

CREATE FUNCTION exosphere._event(event text, data jsonb) RETURNS text LANGUAGE plpgsql AS $$
BEGIN
    IF exosphere._sized('the name of the event', event, 64)
        IN ('connect', 'connect_error', 'disconnect', 'disconnecting', 'newListener', 'removeListener')
    THEN
        RAISE invalid_parameter_value USING MESSAGE =
            format('exosphere: Socket.IO reserves the name "%s", so choose another for the event', event);
    END IF;
    RETURN '[' || to_json(event) || ',' || coalesce(data::text, 'null') || ']';
END $$;


-- For nodes.

CREATE FUNCTION exosphere._enqueue(kind text, target text, message text) RETURNS void LANGUAGE plpgsql AS $$
BEGIN
    IF kind <> 'recheck' THEN
        message := exosphere._sized('the event', message, 1048576);
    END IF;
    INSERT INTO exosphere.outbox (kind, target, message) VALUES (kind, target, message);
END $$;

-- The state is locked before its message gets an id. So the ids of a topic rise with its versions.
CREATE FUNCTION exosphere._change(name text, field text) RETURNS bigint LANGUAGE plpgsql AS $$
DECLARE
    raised bigint;
BEGIN
    INSERT INTO exosphere.states AS state VALUES (name, 1, pg_current_xact_id())
    ON CONFLICT (topic) DO UPDATE SET version = state.version + 1, changed_by = excluded.changed_by
    RETURNING version INTO raised;
    field := exosphere._sized('the change', '{"version":' || raised || ',' || field || '}', 1048576);
    INSERT INTO exosphere.outbox (kind, target, message) VALUES ('topic', name, field);
    RETURN raised;
END $$;

-- Fails on a standby, whose data may be old. Limits for how long a frozen or cancelled transaction keeps its locks.
CREATE FUNCTION exosphere._begin(longest_statement text) RETURNS void LANGUAGE plpgsql AS $$
BEGIN
    IF pg_is_in_recovery() THEN
        RAISE read_only_sql_transaction USING MESSAGE = 'exosphere: this server is a standby, so connect to the primary';
    END IF;
    -- A frozen node's waiting transactions must fail before its first one ends, or each would get the lock in turn.
    SET LOCAL idle_in_transaction_session_timeout = '5s';
    SET LOCAL lock_timeout = '2s';
    IF current_setting('statement_timeout') = '0' THEN
        longest_statement := set_config('statement_timeout', longest_statement, true);
    END IF;
END $$;

CREATE FUNCTION exosphere._lock(state text) RETURNS void LANGUAGE plpgsql AS $$
BEGIN
    -- This locks the row. At a stricter level it also writes it, so that a waiter cannot go on with an old snapshot.
    INSERT INTO exosphere.states AS locked VALUES (state, 0)
    ON CONFLICT (topic) DO UPDATE SET version = locked.version
    WHERE current_setting('transaction_isolation') <> 'read committed';
END $$;

-- Waits for any other run of a call. `state` is its topic, if that must be locked.
CREATE FUNCTION exosphere._begin_call(call_id text, state text) RETURNS void LANGUAGE plpgsql AS $$
BEGIN
    PERFORM exosphere._begin('25s'), pg_advisory_xact_lock(hashtextextended(call_id, 0));
    IF EXISTS (SELECT FROM exosphere.calls WHERE id = call_id) THEN
        RAISE SQLSTATE 'XS001' USING MESSAGE = 'exosphere: this call is a repeat, and gets its first outcome';
    END IF;
    IF state IS NOT NULL THEN
        PERFORM exosphere._lock(state);
    END IF;
END $$;

-- Stores and returns a call's answer. It gets the version of `state`, if this transaction has changed that.
CREATE FUNCTION exosphere._end_call(call_id text, digest bigint, state text, answer text) RETURNS text
LANGUAGE plpgsql AS $$
DECLARE
    raised bigint;
BEGIN
    SELECT version INTO raised FROM exosphere.states WHERE topic = state AND changed_by = pg_current_xact_id();
    IF FOUND THEN
        answer := '{"version":' || raised || ',"data":' || coalesce(answer, 'null') || '}';
        answer := exosphere._sized('the answer', answer, 1048576);
    END IF;
    INSERT INTO exosphere.calls (id, digest, answer) VALUES (call_id, digest, answer) ON CONFLICT DO NOTHING;
    IF NOT FOUND THEN
        RAISE serialization_failure USING MESSAGE = 'exosphere: another run of this call has ended first';
    END IF;
    RETURN answer;
END $$;

-- Waits for any other run of a call, and returns its first outcome. `refusal` becomes that, if there is none.
CREATE FUNCTION exosphere._outcome(call_id text, digest bigint, refusal text) RETURNS SETOF exosphere.calls
LANGUAGE plpgsql AS $$
BEGIN
    PERFORM exosphere._begin('25s'), pg_advisory_xact_lock(hashtextextended(call_id, 0));
    IF refusal IS NOT NULL THEN
        INSERT INTO exosphere.calls (id, digest, refusal) VALUES (call_id, digest, refusal) ON CONFLICT DO NOTHING;
    END IF;
    RETURN QUERY SELECT * FROM exosphere.calls WHERE id = call_id;
END $$;

-- Returns the first rows in these rising ranges of ids. The table's statistics are never right, so the plan is fixed.
CREATE FUNCTION exosphere._pending(firsts bigint[], lasts bigint[], most integer, most_bytes bigint)
RETURNS SETOF exosphere.outbox
LANGUAGE plpgsql STABLE SET enable_seqscan = off SET enable_bitmapscan = off SET plan_cache_mode = force_generic_plan AS $$
DECLARE
    pending exosphere.outbox;
BEGIN
    FOR place IN 1..cardinality(firsts) LOOP
        FOR pending IN SELECT * FROM exosphere.outbox WHERE id BETWEEN firsts[place] AND lasts[place] ORDER BY id LOOP
            RETURN NEXT pending;
            most := most - 1;
            most_bytes := most_bytes - octet_length(pending.message);
            IF most <= 0 OR most_bytes <= 0 THEN
                RETURN;
            END IF;
        END LOOP;
    END LOOP;
END $$;

-- Deletes these rows of the outbox, and some old calls. Waits for no row.
CREATE FUNCTION exosphere._clean(ids bigint[], keys uuid[]) RETURNS void
LANGUAGE plpgsql SET enable_seqscan = off SET jit = off AS $$
DECLARE
    oldest timestamptz := (SELECT now() - keep_calls FROM exosphere.settings);
BEGIN
    PERFORM exosphere._begin('5s');
    -- One look-up for each row. A join would follow the statistics, which may say that the table is empty.
    DELETE FROM exosphere.outbox WHERE id = ANY (ARRAY(
        SELECT (SELECT id FROM exosphere.outbox WHERE id = done.id AND key = done.key FOR UPDATE SKIP LOCKED)
        FROM unnest(ids, keys) AS done (id, key)));
    DELETE FROM exosphere.calls WHERE id = ANY (ARRAY(
        SELECT id FROM exosphere.calls WHERE at < oldest ORDER BY at LIMIT 10000 FOR UPDATE SKIP LOCKED));
END $$;
