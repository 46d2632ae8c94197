-- The schema of exosphere. It needs PostgreSQL 13, and no extension.
--
-- Run this file in one transaction. It creates the schema, or updates an older one while nodes use that.
--
-- A role that only emits needs:        GRANT USAGE ON SCHEMA exosphere TO backend;
-- If it may read our tables, also:     GRANT EXECUTE ON ALL FUNCTIONS IN SCHEMA exosphere TO backend;
-- Nodes need the first of these, and:  GRANT ALL ON ALL TABLES IN SCHEMA exosphere TO app;

DO $$ BEGIN
    IF current_user = 'exosphere' AND current_setting('search_path') LIKE '%$user%'
        AND to_regclass('exosphere.settings') IS NULL
    THEN
        RAISE duplicate_schema USING MESSAGE = 'exosphere: this role has the name of the schema, whose tables would '
            'hide yours. Use another role, or run: ALTER ROLE exosphere SET search_path = public';
    END IF;
    -- `IF NOT EXISTS` would still need the right to create a schema.
    IF to_regnamespace('exosphere') IS NULL THEN
        CREATE SCHEMA exosphere;
    END IF;
END $$;

CREATE TABLE IF NOT EXISTS exosphere.settings (
    -- Nodes refuse any other number than 1. So changes that they can live with are revisions: see the end.
    version integer PRIMARY KEY,
    -- The first node sets this. Two clusters would delete each other's events.
    cluster text,
    -- For how long a repeated call gets its first outcome.
    keep_calls interval NOT NULL DEFAULT '30 days' CHECK (keep_calls BETWEEN '1 minute' AND '100 years')
);
INSERT INTO exosphere.settings (version) SELECT 1 WHERE NOT EXISTS (SELECT FROM exosphere.settings);

-- What the relay must do, or has done in the last seconds.
CREATE TABLE IF NOT EXISTS exosphere.outbox (
    -- That of a recheck is negative, so that it is read before all events.
    id bigint GENERATED ALWAYS AS IDENTITY PRIMARY KEY,
    -- Ids repeat after a restore, so nodes recognize a row by this.
    key uuid NOT NULL DEFAULT gen_random_uuid(),
    -- 'topic' or 'user' for a message, 'once KEY' for a topic's message with a key, or 'recheck'.
    kind text NOT NULL,
    -- The name of the topic or of the user.
    target text NOT NULL,
    message text NOT NULL,
    at timestamptz NOT NULL DEFAULT clock_timestamp()
) WITH (vacuum_truncate = false); -- Truncating would lock the table.

-- The version of each shared state. Rows stay, so that a list that is made again repeats no version.
CREATE TABLE IF NOT EXISTS exosphere.states (
    topic text COLLATE "C" PRIMARY KEY,
    version bigint NOT NULL,
    changed_by xid8
) WITH (fillfactor = 70);

-- The outcome of each call, as JSON. A call with an empty answer has neither.
CREATE TABLE IF NOT EXISTS exosphere.calls (
    id text COLLATE "C" PRIMARY KEY,
    -- Of the call's name and data.
    digest bigint NOT NULL,
    answer text,
    refusal text,
    at timestamptz NOT NULL DEFAULT now()
);

-- The versions that an open transaction has given to a state after its first change. The commit moves the highest
-- into `states`. Updating one row again and again would take quadratic time.
CREATE TABLE IF NOT EXISTS exosphere.further_versions (
    topic text COLLATE "C",
    version bigint,
    is_first boolean NOT NULL,
    PRIMARY KEY (topic, version)
) WITH (vacuum_truncate = false);

-- For each node, the newest of its messages whose row is deleted. A relay that lacks one has missed events.
CREATE TABLE IF NOT EXISTS exosphere.deleted (
    node text COLLATE "C" PRIMARY KEY,
    message text NOT NULL,
    at timestamptz NOT NULL DEFAULT now()
);

DO $$ BEGIN
    -- `IF NOT EXISTS` would still lock the table.
    IF to_regclass('exosphere.calls_at_idx') IS NULL THEN
        CREATE INDEX calls_at_idx ON exosphere.calls (at);
    END IF;
END $$;


-- Who may emit. Readers have USAGE too, by `pg_read_all_data` or by default privileges. So that alone proves nothing of
-- a role that may read one of our tables, or that gets it on every schema.

CREATE OR REPLACE FUNCTION exosphere._check_role() RETURNS boolean
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    IF has_table_privilege('exosphere.outbox'::regclass, 'INSERT') THEN
        RETURN true;
    END IF;
    IF has_schema_privilege('exosphere', 'USAGE')
        AND NOT EXISTS (
            SELECT FROM unnest('{settings, outbox, states, calls, further_versions, deleted}'::text[]) AS own (name)
            WHERE has_any_column_privilege('exosphere.' || own.name, 'SELECT'))
        AND NOT EXISTS (
            SELECT FROM pg_default_acl, aclexplode(defaclacl) AS granted
            WHERE defaclobjtype = 'n' AND (granted.grantee = 0 OR pg_has_role(granted.grantee, 'USAGE')))
    THEN
        RETURN true;
    END IF;
    -- A grant of `_as_owner` proves nothing, because the end of this file gives that to each role with USAGE.
    PERFORM FROM pg_proc, aclexplode(proacl) AS granted
    WHERE oid = 'exosphere.emit'::regproc AND granted.grantee <> 0 AND pg_has_role(granted.grantee, 'USAGE');
    IF NOT FOUND THEN
        RAISE insufficient_privilege USING
            MESSAGE = format('exosphere: permission denied, because the role %I may only read', current_user),
            HINT = format('To let it emit, run: GRANT EXECUTE ON ALL FUNCTIONS IN SCHEMA exosphere TO %I', current_user);
    END IF;
    RETURN true;
END $$;

-- A function that runs as its owner cannot see who has called it. An argument of this type is checked as the caller.
DO $$ BEGIN
    IF to_regtype('exosphere._permit') IS NULL THEN
        CREATE DOMAIN exosphere._permit AS boolean CHECK (exosphere._check_role());
    END IF;
END $$;

CREATE OR REPLACE FUNCTION exosphere._as_owner(permit exosphere._permit, action text, target text, event text, data jsonb)
RETURNS bigint LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    -- An empty subquery gives a NULL of any type, without its check.
    IF permit IS NULL THEN
        RAISE insufficient_privilege;
    END IF;
    CASE action
    WHEN 'emit' THEN
        PERFORM exosphere._enqueue('topic', exosphere._topic(target), exosphere._event(event, data));
    WHEN 'emit_to_user' THEN
        PERFORM exosphere._enqueue('user', exosphere._user(target), exosphere._event(event, data));
    WHEN 'change' THEN
        RETURN exosphere._change(exosphere._topic(target), '"change":' || exosphere._event(event, data));
    WHEN 'invalidate' THEN
        RETURN exosphere._change(exosphere._topic(target), '"reset":true');
    WHEN 'lock' THEN
        PERFORM exosphere._lock(exosphere._topic(target));
    WHEN 'recheck' THEN
        INSERT INTO exosphere.outbox (id, kind, target, message) OVERRIDING SYSTEM VALUE
        VALUES (nextval(pg_get_serial_sequence('exosphere.outbox', 'id')) - (1::bigint << 62), 'recheck',
            exosphere._user(target), '');
    END CASE;
    RETURN NULL;
END $$;


-- For applications.

CREATE OR REPLACE FUNCTION exosphere.emit(topic text, event text, data jsonb DEFAULT NULL) RETURNS void
LANGUAGE plpgsql AS $$ BEGIN PERFORM exosphere._as_owner(true, 'emit', topic, event, data); END $$;

CREATE OR REPLACE FUNCTION exosphere.emit_to_user(name text, event text, data jsonb DEFAULT NULL) RETURNS void
LANGUAGE plpgsql AS $$ BEGIN PERFORM exosphere._as_owner(true, 'emit_to_user', name, event, data); END $$;

-- Returns the new version. The topic stays locked until the transaction ends.
CREATE OR REPLACE FUNCTION exosphere.change(topic text, event text, data jsonb DEFAULT NULL) RETURNS bigint
LANGUAGE plpgsql AS $$ BEGIN RETURN exosphere._as_owner(true, 'change', topic, event, data); END $$;

CREATE OR REPLACE FUNCTION exosphere.invalidate(topic text) RETURNS bigint
LANGUAGE plpgsql AS $$ BEGIN RETURN exosphere._as_owner(true, 'invalidate', topic, NULL, NULL); END $$;

-- Takes a turn among the calls of a topic, until the transaction ends.
CREATE OR REPLACE FUNCTION exosphere.lock(topic text) RETURNS void
LANGUAGE plpgsql AS $$ BEGIN PERFORM exosphere._as_owner(true, 'lock', topic, NULL, NULL); END $$;

CREATE OR REPLACE FUNCTION exosphere.recheck(name text) RETURNS void
LANGUAGE plpgsql AS $$ BEGIN PERFORM exosphere._as_owner(true, 'recheck', name, NULL, NULL); END $$;


-- Checks. What no node could publish must fail its transaction.

CREATE OR REPLACE FUNCTION exosphere._sized(what text, value text, most integer) RETURNS text LANGUAGE plpgsql AS $$
DECLARE
    bytes integer := coalesce(octet_length(convert_to(value, 'UTF8')), 0);
BEGIN
    IF bytes NOT BETWEEN 1 AND most THEN
        RAISE invalid_parameter_value USING MESSAGE =
            format('exosphere: %s has %s bytes, and must have 1 to %s', what, bytes, most);
    END IF;
    RETURN value;
END $$;

CREATE OR REPLACE FUNCTION exosphere._topic(topic text) RETURNS text LANGUAGE plpgsql AS $$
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

CREATE OR REPLACE FUNCTION exosphere._user(name text) RETURNS text LANGUAGE plpgsql AS $$
BEGIN
    RETURN exosphere._sized('the name of the user', name, 256);
END $$;

CREATE OR REPLACE FUNCTION exosphere._event(event text, data jsonb) RETURNS text LANGUAGE plpgsql AS $$
BEGIN
    IF exosphere._sized('the name of the event', event, 64)
        IN ('connect', 'connect_error', 'disconnect', 'disconnecting', 'newListener', 'removeListener')
    THEN
        RAISE invalid_parameter_value USING MESSAGE =
            format('exosphere: Socket.IO reserves the name "%s", so choose another for the event', event);
    END IF;
    RETURN '[' || to_json(event) || ',' || coalesce(data::text, 'null') || ']';
END $$;


-- For nodes. Each statement and each nested function counts here, because every call runs them.

CREATE OR REPLACE FUNCTION exosphere._enqueue(kind text, target text, message text) RETURNS void LANGUAGE plpgsql AS $$
BEGIN
    -- A character has at most four bytes in UTF-8.
    IF octet_length(message) > 1048576 / 4 THEN
        message := exosphere._sized('the event', message, 1048576);
    END IF;
    INSERT INTO exosphere.outbox (kind, target, message) VALUES (kind, target, message);
END $$;

-- The state is locked before its message gets an id. So the ids of a topic rise with its versions.
CREATE OR REPLACE FUNCTION exosphere._change(name text, field text) RETURNS bigint LANGUAGE plpgsql AS $$
DECLARE
    raised bigint;
BEGIN
    UPDATE exosphere.states SET version = version + 1, changed_by = pg_current_xact_id()
    WHERE topic = name AND changed_by IS DISTINCT FROM pg_current_xact_id() RETURNING version INTO raised;
    IF NOT FOUND THEN
        raised := exosphere._raise_new_or_again(name);
    END IF;
    field := '{"version":' || raised || ',' || field || '}';
    IF octet_length(field) > 1048576 / 4 THEN
        field := exosphere._sized('the change', field, 1048576);
    END IF;
    INSERT INTO exosphere.outbox (kind, target, message) VALUES ('topic', name, field);
    RETURN raised;
END $$;

-- Raises the version of a state that has no row, or that this transaction has changed before.
-- `further_versions` is empty outside transactions, so its statistics are never right, and the plan is fixed.
CREATE OR REPLACE FUNCTION exosphere._raise_new_or_again(name text) RETURNS bigint
LANGUAGE plpgsql SET enable_seqscan = off SET enable_sort = off SET jit = off AS $$
DECLARE
    stored bigint;
    latest bigint;
BEGIN
    SELECT version INTO stored FROM exosphere.states WHERE topic = name AND changed_by = pg_current_xact_id();
    IF NOT FOUND THEN
        INSERT INTO exosphere.states AS state VALUES (name, 1, pg_current_xact_id())
        ON CONFLICT (topic) DO UPDATE SET version = state.version + 1, changed_by = excluded.changed_by
        RETURNING version INTO stored;
        RETURN stored;
    END IF;
    SELECT version INTO latest FROM exosphere.further_versions WHERE topic = name AND version > stored
    ORDER BY version DESC LIMIT 1;
    INSERT INTO exosphere.further_versions VALUES (name, coalesce(latest, stored) + 1, latest IS NULL);
    SET LOCAL exosphere.has_further_versions = 'on';
    RETURN coalesce(latest, stored) + 1;
END $$;

CREATE OR REPLACE FUNCTION exosphere._store_version() RETURNS trigger
LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp SET enable_seqscan = off SET jit = off AS $$
BEGIN
    WITH further AS (
        DELETE FROM exosphere.further_versions WHERE topic = NEW.topic AND version >= NEW.version RETURNING version)
    UPDATE exosphere.states SET version = greatest(version, (SELECT max(version) FROM further)) WHERE topic = NEW.topic;
    RETURN NULL;
END $$;

DO $$ BEGIN
    IF NOT EXISTS (SELECT FROM pg_trigger WHERE tgrelid = 'exosphere.further_versions'::regclass) THEN
        -- Otherwise any role could put it on a table of its own.
        REVOKE EXECUTE ON FUNCTION exosphere._store_version FROM PUBLIC;
        CREATE CONSTRAINT TRIGGER store_version AFTER INSERT ON exosphere.further_versions INITIALLY DEFERRED
        FOR EACH ROW WHEN (NEW.is_first) EXECUTE FUNCTION exosphere._store_version();
        ALTER TABLE exosphere.further_versions ENABLE ALWAYS TRIGGER store_version;
    END IF;
END $$;

-- Fails on a standby, whose data may be old. Limits for how long a frozen or cancelled transaction keeps its locks.
CREATE OR REPLACE FUNCTION exosphere._begin(longest_statement text) RETURNS void LANGUAGE plpgsql AS $$
DECLARE
    -- This is cheaper than `SET`. A frozen node's waiting transactions must fail before its first one ends, or each would
    -- get the lock in turn. Only TCP's timeout ends a process that waits to send, and other systems log that they lack it.
    settings text := concat(
        set_config('idle_in_transaction_session_timeout', '5s', true),
        set_config('lock_timeout', '2s', true),
        CASE WHEN strpos(version(), 'linux') > 0 THEN set_config('tcp_user_timeout', '5s', true) END,
        CASE WHEN current_setting('statement_timeout') = '0' THEN set_config('statement_timeout', longest_statement, true) END);
BEGIN
    IF pg_is_in_recovery() THEN
        RAISE read_only_sql_transaction USING MESSAGE = 'exosphere: this server is a standby, so connect to the primary';
    END IF;
END $$;

CREATE OR REPLACE FUNCTION exosphere._lock(state text) RETURNS void LANGUAGE plpgsql AS $$
BEGIN
    -- This locks the row. At a stricter level it also writes it, so that a waiter cannot go on with an old snapshot.
    INSERT INTO exosphere.states AS locked VALUES (state, 0)
    ON CONFLICT (topic) DO UPDATE SET version = locked.version
    WHERE current_setting('transaction_isolation') <> 'read committed';
END $$;

-- Waits for any other run of a call. `state` is its topic, if that must be locked.
CREATE OR REPLACE FUNCTION exosphere._begin_call(call_id text, state text) RETURNS void LANGUAGE plpgsql AS $$
BEGIN
    PERFORM exosphere._begin('25s'), pg_advisory_xact_lock(hashtextextended(call_id, 0));
    IF EXISTS (SELECT FROM exosphere.calls WHERE id = call_id) THEN
        RAISE SQLSTATE 'XS001' USING MESSAGE = 'exosphere: this call is a repeat, and gets its first outcome';
    END IF;
    IF state IS NOT NULL THEN
        PERFORM exosphere._lock(state);
    END IF;
END $$;

-- Does the same as `_begin_call`, but gives up after `wait`.
CREATE OR REPLACE FUNCTION exosphere._begin_run(call_id text, state text, wait text) RETURNS void LANGUAGE plpgsql AS $$
DECLARE
    effects text := concat(
        exosphere._begin('25s'), set_config('lock_timeout', wait, true), pg_advisory_xact_lock(hashtextextended(call_id, 0)));
BEGIN
    -- One statement does the usual case.
    PERFORM FROM exosphere.states WHERE topic = state AND current_setting('transaction_isolation') = 'read committed'
        AND NOT EXISTS (SELECT FROM exosphere.calls WHERE id = call_id) FOR NO KEY UPDATE;
    IF NOT FOUND THEN
        IF EXISTS (SELECT FROM exosphere.calls WHERE id = call_id) THEN
            RAISE SQLSTATE 'XS001' USING MESSAGE = 'exosphere: this call is a repeat, and gets its first outcome';
        ELSIF state IS NOT NULL THEN
            PERFORM exosphere._lock(state);
        END IF;
    END IF;
    effects := set_config('lock_timeout', '2s', true);
END $$;

-- Stores and returns a call's answer. It gets the version of `state`, if this transaction has changed that.
CREATE OR REPLACE FUNCTION exosphere._end_call(call_id text, digest bigint, state text, answer text) RETURNS text
LANGUAGE plpgsql AS $$
DECLARE
    stored text;
BEGIN
    IF current_setting('exosphere.has_further_versions', true) = 'on' THEN
        SET CONSTRAINTS exosphere.store_version IMMEDIATE;
    END IF;
    INSERT INTO exosphere.calls AS call (id, digest, answer) VALUES (call_id, digest, coalesce((
        SELECT '{"version":' || version || ',"data":' || coalesce(answer, 'null') || '}'
        FROM exosphere.states WHERE topic = state AND changed_by = pg_current_xact_id()), answer))
    ON CONFLICT DO NOTHING RETURNING call.answer INTO stored;
    IF NOT FOUND THEN
        RAISE serialization_failure USING MESSAGE = 'exosphere: another run of this call has ended first';
    ELSIF octet_length(stored) > 1048576 / 4 THEN
        RETURN exosphere._sized('the answer', stored, 1048576);
    END IF;
    RETURN stored;
END $$;

-- Waits for any other run of a call, and returns its first outcome. `refusal` becomes that, if there is none.
CREATE OR REPLACE FUNCTION exosphere._outcome(call_id text, digest bigint, refusal text) RETURNS SETOF exosphere.calls
LANGUAGE plpgsql AS $$
BEGIN
    PERFORM exosphere._begin('25s'), pg_advisory_xact_lock(hashtextextended(call_id, 0));
    IF refusal IS NOT NULL THEN
        INSERT INTO exosphere.calls (id, digest, refusal) VALUES (call_id, digest, refusal) ON CONFLICT DO NOTHING;
    END IF;
    RETURN QUERY SELECT * FROM exosphere.calls WHERE id = call_id;
END $$;

-- Returns the first rows in these rising ranges of ids. The table's statistics are never right, so the plan is fixed.
CREATE OR REPLACE FUNCTION exosphere._pending(firsts bigint[], lasts bigint[], most integer, most_bytes bigint)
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
CREATE OR REPLACE FUNCTION exosphere._clean(ids bigint[], keys uuid[]) RETURNS void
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


-- What revision 2 has added belongs to the owner of the rest. Roles get the rights on it that they have on the rest.
DO $$
DECLARE
    added_tables text[] := '{exosphere.further_versions, exosphere.deleted}';
    added_functions text[] :=
        '{exosphere._check_role, exosphere._as_owner, exosphere._raise_new_or_again, exosphere._begin_run}';
    states pg_class := (SELECT pg_class FROM pg_class WHERE oid = 'exosphere.states'::regclass);
    command text;
BEGIN
    IF to_regproc('exosphere._revision_2') IS NOT NULL THEN
        RETURN;
    END IF;
    CREATE FUNCTION exosphere._revision_2() RETURNS void LANGUAGE sql AS '';
    FOR command IN
        SELECT format('ALTER %s OWNER TO %s', added, states.relowner::regrole) FROM (
            SELECT 'TABLE ' || unnest(added_tables) UNION ALL SELECT 'DOMAIN exosphere._permit' UNION ALL
            SELECT 'FUNCTION ' || unnest(added_functions || '{exosphere._store_version, exosphere._revision_2}')
        ) AS objects (added)
        UNION ALL
        SELECT format('GRANT %s ON %s TO %s', privilege_type, array_to_string(added_tables, ', '),
            coalesce(nullif(grantee, 0)::regrole::text, 'PUBLIC'))
        FROM aclexplode(states.relacl)
        UNION ALL
        SELECT format('GRANT EXECUTE ON FUNCTION %s TO %s', array_to_string(added_functions, ', '), grantee::regrole)
        FROM pg_namespace, aclexplode(nspacl) WHERE nspname = 'exosphere' AND privilege_type = 'USAGE' AND grantee <> 0
    LOOP
        EXECUTE command;
    END LOOP;
END $$;

-- Revision 3 has only changed `_check_role`.
DO $$ BEGIN
    IF to_regproc('exosphere._revision_3') IS NULL THEN
        CREATE FUNCTION exosphere._revision_3() RETURNS void LANGUAGE sql AS '';
        EXECUTE format('ALTER FUNCTION exosphere._revision_3 OWNER TO %s',
            (SELECT relowner::regrole FROM pg_class WHERE oid = 'exosphere.states'::regclass));
    END IF;
END $$;
