/*
 * Lost and restored disks, a lost, restored or wrong ZooKeeper, recover and rejoin.
 *
 * One partition has a replica on each broker. Elections and replication are single steps here,
 * because replication.pml checks their races. A start can end after each of its writes.
 *
 * Assertions:
 *   no_record_is_lost           A leader under the current ZooKeeper has every promised record.
 *   replicas_agree              A replica that joins the ISR has exactly the leader's records.
 *   no_broker_is_kept_out       From every state, the manual's steps bring all into the ISR.
 *   no_healthy_disk_is_refused  The current ZooKeeper refuses only a disk that ran against a copy,
 *                               or that a recovery has left out.
 *
 * A record is promised once it is acknowledged under the current ZooKeeper. Only these end that:
 *   1. Its last copy on a mounted disk is lost or restored. A log that a command has listed is no
 *      copy, although its records stay in a stray directory (forget_lost_records).
 *   2. A broker without it leads under an outdated ZooKeeper, and no disk with it can tell that
 *      this ZooKeeper is outdated (elect).
 *
 * The operator follows the manual in these points, and in no others:
 *   3. A snapshot from the broker's latest run is restored without .kavka_boot (IS_REPORTED).
 *   4. No recovery reads a disk that is ahead because it ran against a copy of ZooKeeper, or one
 *      that an earlier recovery left out if the cluster has taken records since (MISLEADS).
 *
 * Simplifications: writes are synced, high watermarks are checkpointed, a broker has one log
 * directory and one process, and the topic is never recreated. No list of generations reaches its
 * bound. A process uses one ZooKeeper, so that needs no count for each generation.
 *
 * Each of these switches selects a rule of 1.0.0:
 *   FORGETS_FINGERPRINT            A start forgets the conflicting log that it has found.
 *   FORGETS_CHOICE                 A recovery ignores the stored ISR and fingerprints.
 *   KEEPS_GENERATION               A start that cannot write keeps the old generation.
 *   FORGETS_SNAPSHOT               A start that ends early forgets that .kavka_boot was missing.
 *   ORDERS_GENERATIONS             A disk with a later generation than ZooKeeper's is the latest.
 *   ADMITS_UNKNOWN_DISKS           Only a higher change count keeps a disk out.
 *   RECOVERY_KEEPS_GENERATION      A recovery erases the history, and marks no disk.
 *   RECOVERY_TRUSTS_UNKNOWN_DISKS  A recovery may choose the log of an unknown disk.
 *   REJOIN_KEEPS_ANY_LAST_LOG      A rejoin keeps the last replica's log, on whichever disk.
 *
 * With COPY_KEEPS_GENERATIONS, a restored disk keeps its generations.
 */

#ifndef BROKERS
#define BROKERS 2 /* or 3 */
#endif
#ifndef RECORDS
#define RECORDS 2 /* at most 3 */
#endif
#ifndef STARTS
#define STARTS 2 /* apart from those of follow_the_manual */
#endif
#ifndef DISK_FAULTS
#define DISK_FAULTS 1 /* lost, restored or full; ZooKeeper has one fault */
#endif
#ifndef INTERRUPTIONS
#define INTERRUPTIONS 1 /* starts that end early */
#endif
#ifndef COMMANDS
#define COMMANDS 2
#endif

#ifndef RECOVERS_WITHOUT_CAUSE
#define RECOVERS_WITHOUT_CAUSE false
#endif
#ifndef KINDS
#define KINDS (RESTORE + WIPE + COPY) /* of ZooKeeper's fault */
#endif
#define RESTORE 1
#define WIPE 2
#define COPY 4
#define ALLOWS(kinds) (((KINDS) & (kinds)) != 0)

#define EPOCH_GAP 20
#define NOBODY BROKERS

/* Brokers, records and generations form sets, as bits. A log is the set of its records. */
#define ONLY(n) (1 << (n))
#define HAS(set, n) (((set) & ONLY(n)) != 0)
#define SIZE(set) (HAS(set, 0) + HAS(set, 1) + HAS(set, 2))
#define INCLUDES(set, part) (((part) & ~(set)) == 0)
#define EVERYONE (ONLY(BROKERS) - 1)
#define MAX(a, b) ((a) > (b) -> (a) : (b))
#define EACH(n) for (n : 0 .. BROKERS - 1)

typedef Disk {
    bool is_used;     /* has meta.properties */
    bool lacks_boot;  /* the operator has deleted .kavka_boot */
    short generations;
    byte count;       /* the change count, */
    byte counted_in;  /* and the generation that stored it */
    byte log;
    byte epoch;       /* of the last record; loading drops later, empty epochs */
    byte created      /* stands for the time of the log's first record; 0 without one */
}

typedef Znodes { /* of one broker */
    byte generation;  /* 0 without a history */
    byte count;
    short counted;    /* the generations that it has counted changes of */
    bool is_listed;   /* its log conflicts */
    byte listed_log;  /* the fingerprint: Disk.created, */
    byte listed_rank  /* and RANK */
}

typedef ZooKeeper {
    bool has_cluster;
    byte registered;
    byte leader;
    byte epoch;
    byte isr;         /* with the eligible replicas; empty if only last_known is left */
    byte last_known;
    byte witnesses;   /* those that are not overruled */
    Znodes node[BROKERS]
}

#define OWNER 0 /* of the snapshot */
#define SNAPSHOT BROKERS
#define NEW_DISK (BROKERS + 1)
Disk disk[BROKERS + 2];

#define LIVE 0
#define BACKUP 1
#define WIPED 2
ZooKeeper store[3];
byte connected = LIVE;
#define zk store[connected]

#define RANK(b) (disk[b].epoch * 4 + SIZE(disk[b].log))
#define IS_AHEAD(b) (disk[b].count > zk.node[b].count)
/* stale_disks/change_counts.py:is_behind */
#define IS_BEHIND(b) (disk[b].count + 1 < zk.node[b].count)
#ifdef ADMITS_UNKNOWN_DISKS
#define IS_UNKNOWN(b) false
#else
/* stale_disks/change_counts.py:is_known */
#define IS_UNKNOWN(b) (disk[b].count && !HAS(zk.node[b].counted, disk[b].counted_in))
#endif
#ifdef ORDERS_GENERATIONS
#define HAS_LATEST(b) (disk[b].generations >= ONLY(zk.node[b].generation))
#else
#define HAS_LATEST(b) HAS(disk[b].generations, zk.node[b].generation)
#endif
/* stale_disks/disk_history.py:has_latest_generation, or else the change counts */
#define IS_LATEST(b) (zk.node[b].generation -> HAS_LATEST(b) : !IS_BEHIND(b))
#define HAS_FINGERPRINT(b) (disk[b].created && disk[b].created == zk.node[b].listed_log)
#define IS_RECOGNISED(b) (HAS_FINGERPRINT(b) && RANK(b) <= zk.node[b].listed_rank)
#define CONFLICTS(b) (zk.node[b].is_listed || IS_RECOGNISED(b))
#define IS_ADMITTED(b) (!IS_AHEAD(b) && !IS_UNKNOWN(b))
#define IS_STOPPED(b) (!HAS(zk.registered, b))

byte epoch_of[RECORDS], offset_of[RECORDS];
byte records, logs, starts, interruptions, disk_faults, commands; /* so far */
byte drawn[BROKERS]; /* the last generation; a new number stands for a random one */

/* What no broker knows. */
bool is_outdated;       /* the live ZooKeeper, from its fault until a recovery */
bool had_zookeeper_fault;
byte promised;
byte rivals;            /* the records that an outdated ZooKeeper has admitted */
byte strayed;           /* the brokers that ran against a copy of ZooKeeper */
byte left_out;          /* the brokers with a disk that a recovery has not read and not admitted */
byte unhandled;         /* the brokers that have not started since they lost a disk */
byte saved_count[BROKERS]; /* in the backup */
bool has_started_since_snapshot;
#define HAS_SNAPSHOT disk[SNAPSHOT].is_used
#define IS_CURRENT (connected == LIVE && !is_outdated)

bool no_record_is_lost = true, replicas_agree = true;
bool no_broker_is_kept_out = true, no_healthy_disk_is_refused = true;

/* The last write of a start. */
#define LOADED 0
#define GENERATION_ON_DISK 1
#define GENERATION_STORED 2
#define COUNT_STORED 3
#define REGISTERED 4

/* Variables of one step, which end_step clears. */
byte b, i, j, r, s, best, set, number, reaches;
bool is_full, is_suspect, is_copy;

#define WHEN(condition, action) if :: condition -> action :: else fi

inline copy_disk(to, from) {
    disk[to].is_used = disk[from].is_used;
    disk[to].lacks_boot = disk[from].lacks_boot;
    disk[to].generations = disk[from].generations;
    disk[to].count = disk[from].count;
    disk[to].counted_in = disk[from].counted_in;
    disk[to].log = disk[from].log;
    disk[to].epoch = disk[from].epoch;
    disk[to].created = disk[from].created
}

inline forget_snapshot() {
    copy_disk(SNAPSHOT, NEW_DISK);
    has_started_since_snapshot = false
}

inline end_step() {
    b = 0; i = 0; j = 0; r = 0; s = 0; best = 0; set = 0; number = 0; reaches = 0;
    is_full = false; is_suspect = false; is_copy = false;
    WHEN(disk_faults == DISK_FAULTS, forget_snapshot()); /* it can no longer return */
    skip
}

inline copy_zookeeper(to, from) {
    store[to].has_cluster = store[from].has_cluster;
    store[to].registered = 0;
    store[to].leader = NOBODY;
    store[to].epoch = store[from].epoch;
    store[to].isr = store[from].isr;
    store[to].last_known = store[from].last_known;
    store[to].witnesses = store[from].witnesses;
    EACH(i) {
        store[to].node[i].generation = store[from].node[i].generation;
        store[to].node[i].count = store[from].node[i].count;
        store[to].node[i].counted = store[from].node[i].counted;
        store[to].node[i].is_listed = store[from].node[i].is_listed;
        store[to].node[i].listed_log = store[from].node[i].listed_log;
        store[to].node[i].listed_rank = store[from].node[i].listed_rank
    }
}

inline forget_lost_records() {
    set = 0;
    EACH(i) { WHEN(!CONFLICTS(i), set = set | disk[i].log) }
    promised = promised & set
}

/* ---- A running cluster ---------------------------------------------------------------------- */

inline store_log(n, content) {
    disk[n].log = content;
    WHEN(disk[n].log && !disk[n].created, logs++; disk[n].created = logs)
}

/* controller/elections.py:elect_offline, or controller/elections.py:may_recover and
 * controller/elections.py:rank_by_log. After a wiped disk, the operator's unclean election chooses
 * the same log. */
inline elect() {
    best = NOBODY;
    EACH(i) {
        if
        :: HAS(zk.isr & zk.registered, i) && best == NOBODY -> best = i
        :: !zk.isr && zk.registered == EVERYONE ->
            WHEN(best == NOBODY || (disk[i].log && (!disk[best].log || RANK(i) > RANK(best))),
                 best = i)
        :: else
        fi
    }
    if
    :: best != NOBODY ->
        zk.leader = best;
        zk.epoch++;
        zk.isr = ONLY(best);
        zk.last_known = 0;
        printf("  broker %d leads in epoch %d\n", best, zk.epoch);
        set = disk[best].log;
        EACH(i) { WHEN(IS_AHEAD(i), set = set | disk[i].log) }
        WHEN(!IS_CURRENT, promised = promised & set)
    :: else
    fi
}

/* fetching/reconciliation.py:truncation, which sees only leader epochs and offsets. */
inline follow(n) {
    set = disk[zk.leader].log;
    disk[n].epoch = 0;
    for (r : 0 .. RECORDS - 1) {
        WHEN(HAS(disk[zk.leader].log, r), disk[n].epoch = epoch_of[r]);
        for (s : 0 .. RECORDS - 1) {
            WHEN(HAS(disk[n].log, r) && HAS(disk[zk.leader].log, s)
                 && offset_of[r] == offset_of[s] && epoch_of[r] == epoch_of[s],
                 set = set | ONLY(r))
        }
    }
    store_log(n, set);
    replicas_agree = disk[n].log == disk[zk.leader].log;
    assert(replicas_agree)
}

/* stale_disks/rollback.py:RollbackGuard._increase and
 * storage/directories/log_directory.py:LogDirectory.store_change_count. To save states, a count
 * stops two above its saved copies, because no rule tells larger differences apart. */
inline count_change(n) {
    number = MAX(saved_count[n], (n == OWNER -> disk[SNAPSHOT].count : 0));
    zk.node[n].counted = zk.node[n].counted | ONLY(zk.node[n].generation);
    if
    :: is_full && n == b -> zk.node[n].count++
    :: else ->
        WHEN(zk.node[n].count < number + 2, zk.node[n].count++);
        disk[n].count = zk.node[n].count;
        disk[n].counted_in = zk.node[n].generation;
        /* _retry_generation */
        disk[n].generations = disk[n].generations | ONLY(zk.node[n].generation)
    fi
}

/* The controller's reaction to a broker that comes or goes. */
inline settle() {
    WHEN(zk.leader == NOBODY, elect());
    if
    :: zk.leader != NOBODY ->
        no_record_is_lost = !IS_CURRENT || INCLUDES(disk[zk.leader].log, promised);
        assert(no_record_is_lost);
        EACH(j) { WHEN(HAS(zk.registered, j) && j != zk.leader, follow(j)) }
        zk.isr = zk.registered
    :: else
    fi;
    EACH(j) { WHEN(HAS(zk.registered, j), count_change(j)) }
    skip
}

inline produce() {
    printf("record %d is acknowledged in epoch %d\n", records, zk.epoch);
    epoch_of[records] = zk.epoch;
    offset_of[records] = SIZE(disk[zk.leader].log);
    EACH(i) {
        WHEN(HAS(zk.isr, i), store_log(i, disk[i].log | ONLY(records)); disk[i].epoch = zk.epoch)
    }
    if
    :: IS_CURRENT -> promised = promised | ONLY(records)
    :: else -> rivals = rivals | ONLY(records)
    fi;
    records++
}

inline stop(brokers) {
    zk.registered = zk.registered & ~(brokers);
    WHEN(!HAS(zk.registered, zk.leader), zk.leader = NOBODY)
}

/* ---- A start (broker/startup.py:Startup.join_cluster) --------------------------------------- */

/* stale_disks/unclean_start.py:state_after_loss */
inline leave_isr() {
    WHEN(zk.isr == ONLY(b), zk.last_known = ONLY(b));
    zk.isr = zk.isr & ~ONLY(b);
    WHEN(zk.last_known, zk.epoch++)
}

/* storage/directories/log_directory.py:LogDirectory.mark_clean, before the loss is handled */
inline close_logs(n) {
#ifdef FORGETS_SNAPSHOT
    disk[n].lacks_boot = false
#else
    skip
#endif
}

/* stale_disks/disk_history.py:DiskHistory.load */
inline compare_with_history() {
    is_suspect = !disk[b].generations || disk[b].lacks_boot || !IS_LATEST(b);
    is_copy = is_suspect
}

/* stale_disks/conflicting_logs.py:set_aside_conflicting */
inline set_aside_conflicting() {
    if
    :: CONFLICTS(b) ->
        printf("  its log is set aside\n");
#ifdef FORGETS_FINGERPRINT
        WHEN(HAS_FINGERPRINT(b), zk.node[b].listed_log = 0);
#endif
        disk[b].log = 0;
        disk[b].epoch = 0;
        disk[b].created = 0;
        is_suspect = true
    :: else
    fi;
    zk.node[b].is_listed = false
}

/* stale_disks/disk_history.py:DiskHistory.begin_generation and
 * storage/directories/log_directory.py:LogDirectory.begin_generation */
inline begin_generation() {
    drawn[b]++;
    if
    :: is_full ->
#ifdef KEEPS_GENERATION
        skip
#else
        zk.node[b].generation = drawn[b]
#endif
    :: else ->
#ifndef COPY_KEEPS_GENERATIONS
        WHEN(is_copy, disk[b].generations = 0);
#endif
        disk[b].generations = disk[b].generations | ONLY(drawn[b]);
        disk[b].lacks_boot = false;
        WHEN(reaches >= GENERATION_STORED, zk.node[b].generation = drawn[b])
    fi
}

inline start() {
    printf("broker %d starts\n", b);
    WHEN(is_full, printf("  it cannot write\n"));
    WHEN(reaches < REGISTERED, printf("  it ends early, after step %d\n", reaches));
    if
    :: !zk.has_cluster /* stale_disks/rollback.py:require_current */
    :: zk.has_cluster && IS_AHEAD(b) -> /* stale_disks/rollback.py:_report_rollback */
        printf("  it is ahead of ZooKeeper\n");
        no_healthy_disk_is_refused = !IS_CURRENT || HAS(strayed | left_out, b);
        assert(no_healthy_disk_is_refused);
        WHEN(!zk.registered, zk.witnesses = zk.witnesses | ONLY(b))
    :: zk.has_cluster && !IS_AHEAD(b) && IS_UNKNOWN(b) -> /* stale_disks/rollback.py:_find_unknown */
        printf("  ZooKeeper does not know its disk\n");
        no_healthy_disk_is_refused = !IS_CURRENT || HAS(strayed | left_out, b);
        assert(no_healthy_disk_is_refused)
    :: zk.has_cluster && IS_ADMITTED(b) && zk.witnesses /* stale_disks/rollback.py:_open_evidence */
    :: else ->
        disk[b].is_used = true;
        if
        :: reaches == LOADED -> close_logs(b)
        :: else ->
            compare_with_history();
            set_aside_conflicting();
            /* stale_disks/copied_logs.py:adopt_at_startup */
            zk.epoch = MAX(zk.epoch, disk[b].epoch);
            WHEN(is_suspect, printf("  it leaves the ISR\n"); leave_isr());
            unhandled = unhandled & ~ONLY(b);
            begin_generation()
        fi;
        WHEN(reaches == COUNT_STORED, zk.node[b].count++);
        if
        :: reaches == REGISTERED ->
            count_change(b); /* stale_disks/rollback.py:RollbackGuard.start */
            WHEN(b == OWNER && HAS_SNAPSHOT && connected == LIVE,
                 has_started_since_snapshot = true);
            zk.registered = zk.registered | ONLY(b);
            settle()
        :: else
        fi
    fi
}

/* ---- The commands (broker/cluster/recovery/) ------------------------------------------------ */

/* stale_disks/conflicting_logs.py:forget_conflicts and
 * stale_disks/conflicting_logs.py:conflict_nodes */
inline list_conflict(n, conflicts) {
    zk.node[n].is_listed = conflicts;
    if
    :: zk.node[n].listed_log && !HAS_FINGERPRINT(n) && !(zk.node[n].is_listed && disk[n].created)
    :: else ->
        zk.node[n].listed_log = (zk.node[n].is_listed -> disk[n].created : 0);
        zk.node[n].listed_rank = (zk.node[n].is_listed -> RANK(n) : 0)
    fi
}

#ifdef FORGETS_CHOICE
#define IS_REJECTED(n) false
#elif defined(RECOVERY_TRUSTS_UNKNOWN_DISKS)
#define IS_REJECTED(n) IS_RECOGNISED(n)
#else
/* broker/cluster/recovery/rebuild.py:Recovery._rejected_copies */
#define IS_REJECTED(n) (IS_RECOGNISED(n) || (IS_UNKNOWN(n) && !IS_AHEAD(n)))
#endif

/* One round of broker/cluster/recovery/plan.py:_best: a trusted broker overrules the best log. */
inline prefer(trusted) {
    j = best;
    EACH(i) {
        WHEN(!HAS(trusted, j) && HAS(trusted, i) && !INCLUDES(disk[j].log, disk[i].log)
             && !IS_REJECTED(i) && (best == j || RANK(i) > RANK(best)),
             best = i)
    }
    skip
}

/* broker/cluster/recovery/survey.py:_begin_generations and
 * broker/cluster/recovery/rebuild.py:Recovery._write_history */
inline mark_surveyed(n) {
#ifdef RECOVERY_KEEPS_GENERATION
    zk.node[n].generation = 0
#else
    drawn[n]++;
    WHEN(disk[n].generations,
         disk[n].generations = (disk[n].lacks_boot -> 0 : disk[n].generations) | ONLY(drawn[n]));
    zk.node[n].generation = (IS_BEHIND(n) -> 0 : drawn[n])
#endif
}

/* broker/cluster/recovery/rebuild.py:Recovery._rebuild_cluster, for all brokers that have their
 * disks. An interrupted run admits no broker, so it only matters to the next run, like a finished
 * one. */
inline recover() {
    commands++;
    best = 0;
    set = 0;    /* the brokers that are ahead */
    number = 0; /* and those that are behind */
    EACH(i) {
        WHEN(IS_AHEAD(i), set = set | ONLY(i));
        WHEN(IS_BEHIND(i), number = number | ONLY(i));
        WHEN(IS_REJECTED(best) > IS_REJECTED(i)
             || (IS_REJECTED(best) == IS_REJECTED(i) && RANK(i) > RANK(best)),
             best = i);
        zk.epoch = MAX(zk.epoch, disk[i].epoch)
    }
#ifndef FORGETS_CHOICE
    prefer(set | ((zk.isr | zk.last_known) & ~number));
#endif
    prefer(set);
    EACH(i) { WHEN(INCLUDES(disk[i].log, disk[best].log), best = i) }
    printf("recover chooses the log of broker %d\n", best);
    zk.epoch = zk.epoch + EPOCH_GAP;
    zk.isr = 0;
    EACH(i) {
        WHEN(disk[i].log == disk[best].log, zk.isr = zk.isr | ONLY(i));
        if
        :: disk[i].is_used ->
            close_logs(i);
            list_conflict(i, !INCLUDES(disk[best].log, disk[i].log));
            zk.node[i].count = MAX(zk.node[i].count, disk[i].count);
            mark_surveyed(i);
            zk.node[i].counted = disk[i].generations | ONLY(disk[i].counted_in)
        :: else -> zk.node[i].generation = 0; zk.node[i].counted = 0
        fi
    }
    WHEN(disk[SNAPSHOT].count > zk.node[OWNER].count
         || (disk[SNAPSHOT].count && !HAS(zk.node[OWNER].counted, disk[SNAPSHOT].counted_in)),
         left_out = ONLY(OWNER));
    zk.last_known = 0;
    zk.has_cluster = true;
    zk.witnesses = 0;
    is_outdated = false
}

#define MAY_REJOIN(n) (disk[n].is_used && (!IS_ADMITTED(n) || HAS(zk.witnesses, n)))

/* broker/cluster/recovery/rejoin.py:rejoin_broker */
inline rejoin() {
    printf("rejoin of broker %d\n", b);
    commands++;
    close_logs(b);
    set = zk.isr == ONLY(b) || zk.last_known == ONLY(b); /* _is_last */
#ifndef REJOIN_KEEPS_ANY_LAST_LOG
    /* _usable_copies */
    set = set && (IS_LATEST(b) || (IS_ADMITTED(b) && !IS_RECOGNISED(b)));
#endif
    if
    :: set -> zk.epoch = MAX(zk.epoch, disk[b].epoch) + 1
    :: else -> leave_isr()
    fi;
    list_conflict(b, !set);
    zk.node[b].counted = zk.node[b].counted | ONLY(disk[b].counted_in);
    zk.node[b].count = MAX(zk.node[b].count, disk[b].count);
    zk.witnesses = zk.witnesses & ~ONLY(b);
    WHEN(disk_faults, forget_lost_records())
}

/* docs/cluster-recovery.md */
inline follow_the_manual() {
    printf("the operator follows the manual\n");
    set = is_outdated;
    EACH(b) { WHEN(HAS(zk.witnesses, b) && !MAY_REJOIN(b), set = true) }
    WHEN(set, stop(EVERYONE); recover());
    EACH(b) { WHEN(MAY_REJOIN(b), rejoin()) }
    reaches = REGISTERED;
    EACH(b) { WHEN(IS_STOPPED(b), start()) }
    no_broker_is_kept_out = zk.leader != NOBODY && zk.isr == EVERYONE;
    assert(no_broker_is_kept_out)
}

/* ---- Faults --------------------------------------------------------------------------------- */

inline lose_disk(replacement) {
    disk_faults++;
    unhandled = unhandled | ONLY(b);
    copy_disk(b, replacement);
    forget_lost_records()
}

#define IS_REPORTED (!has_started_since_snapshot)

inline restore_disk() {
    printf("the disk of broker %d is restored: reported=%d\n", b, IS_REPORTED);
    lose_disk(SNAPSHOT);
    WHEN(IS_REPORTED, disk[b].lacks_boot = true)
}

inline back_up_zookeeper() {
    printf("backup of ZooKeeper\n");
    copy_zookeeper(BACKUP, LIVE);
    EACH(i) { saved_count[i] = zk.node[i].count }
    skip
}

inline lose_zookeeper(replacement) {
    copy_zookeeper(LIVE, replacement);
    copy_zookeeper(BACKUP, WIPED);
    had_zookeeper_fault = true;
    is_outdated = true
}

inline run_against_copy() {
    printf("broker %d uses a copy of ZooKeeper\n", b);
    had_zookeeper_fault = true;
    strayed = ONLY(b);
    connected = BACKUP;
    start();
    WHEN(zk.leader == b && records < RECORDS, produce());
    connected = LIVE;
    copy_zookeeper(BACKUP, WIPED)
}

#define MAY_START (IS_STOPPED(b) && starts < STARTS)
#define DISK_MAY_FAIL (IS_STOPPED(b) && disk_faults < DISK_FAULTS)
#define HAS_BACKUP store[BACKUP].has_cluster
#define MAY_STRAY (ALLOWS(COPY) && IS_STOPPED(b) && HAS_BACKUP)
#define STEP(action) d_step { action; end_step() }

inline for_any_broker() {
    if
    :: STEP(!IS_STOPPED(b) -> printf("broker %d stops\n", b); stop(ONLY(b)); settle())
    :: MAY_START ->
        if
        :: reaches = REGISTERED
        :: interruptions < INTERRUPTIONS ->
            interruptions++; select(reaches : LOADED .. COUNT_STORED)
        :: DISK_MAY_FAIL && disk[b].generations ->
            disk_faults++; is_full = true; reaches = REGISTERED
        fi;
        starts++;
        STEP(start())
    :: STEP(b == OWNER && disk[b].is_used && !HAS_SNAPSHOT && disk_faults < DISK_FAULTS ->
            printf("snapshot of broker %d\n", b); copy_disk(SNAPSHOT, b))
    :: STEP(DISK_MAY_FAIL && b == OWNER && HAS_SNAPSHOT -> restore_disk())
    :: STEP(DISK_MAY_FAIL && disk[b].is_used ->
            printf("broker %d gets a new disk\n", b); lose_disk(NEW_DISK))
    :: MAY_STRAY ->
        if
        :: reaches = REGISTERED
        :: interruptions < INTERRUPTIONS -> interruptions++; reaches = GENERATION_STORED
        fi;
        STEP(run_against_copy())
    :: STEP(commands < COMMANDS && IS_CURRENT && MAY_REJOIN(b) -> rejoin())
    :: STEP(true)
    fi
}

#define MISLEADS(n) \
    ((HAS(strayed, n) && IS_AHEAD(n)) \
     || (HAS(left_out & unhandled, n) && !INCLUDES(disk[n].log, promised)))
#define MAY_RECOVER (!zk.registered && (had_zookeeper_fault || RECOVERS_WITHOUT_CAUSE) \
                     && !MISLEADS(0) && !MISLEADS(1) && !MISLEADS(BROKERS - 1))

/* A healthy cluster. follow_the_manual returns here, so that its results are not stored. */
inline begin() {
    copy_zookeeper(LIVE, WIPED);
    copy_zookeeper(BACKUP, WIPED);
    forget_snapshot();
    zk.has_cluster = true; zk.leader = 0; zk.isr = EVERYONE; zk.registered = EVERYONE;
    EACH(i) {
        copy_disk(i, NEW_DISK);
        disk[i].is_used = true; disk[i].generations = ONLY(1); disk[i].count = 2;
        disk[i].counted_in = 1; drawn[i] = 1;
        zk.node[i].generation = 1; zk.node[i].count = 2; zk.node[i].counted = ONLY(1);
        saved_count[i] = 0
    }
    for (r : 0 .. RECORDS - 1) { epoch_of[r] = 0; offset_of[r] = 0 }
    records = 0; logs = 0; starts = 0; interruptions = 0; disk_faults = 0; commands = 0;
    promised = 0; rivals = 0; strayed = 0; left_out = 0; unhandled = 0;
    is_outdated = false; had_zookeeper_fault = false
}

init {
    STEP(begin());
    skip;
    do
    :: atomic { select(b : 0 .. BROKERS - 1); for_any_broker() }
    :: STEP(zk.leader != NOBODY && records < RECORDS -> produce())
    :: STEP(zk.registered -> printf("all brokers are killed\n"); stop(EVERYONE))
    :: STEP(ALLOWS(RESTORE + COPY) && !had_zookeeper_fault && !HAS_BACKUP -> back_up_zookeeper())
    :: STEP(ALLOWS(RESTORE) && HAS_BACKUP ->
            printf("ZooKeeper is restored\n"); lose_zookeeper(BACKUP))
    :: STEP(ALLOWS(WIPE) && !had_zookeeper_fault ->
            printf("ZooKeeper is wiped\n"); lose_zookeeper(WIPED))
    :: STEP(commands < COMMANDS && MAY_RECOVER -> recover())
    :: STEP(follow_the_manual(); begin())
    od
}
