// Fields.
for r in etcd.health() {
    print(r.verdct); //~ unknown_field did you mean verdict?
    print(`${r.nmae}: ${r.error}`); //~ unknown_field did you mean name?
    print(r["latncy"]); //~ unknown_field did you mean latency?
    print(r.get("endpont")); //~ unknown_field did you mean endpoint?
}

let rows = etcd.status();
let first = rows[0];
print(first.db_sise); //~ unknown_field did you mean db_size?
print(rows[rows.len() - 1].verison); //~ unknown_field did you mean version?
print(rows.name); //~ unknown_field use a loop
print(rows.lenght); //~ unknown_field did you mean len?

let bad = etcd.health().filter(|m| m.verdict != "healthy");
print(bad.map(|m| m.nam)); //~ unknown_field did you mean name?
print(bad.some(|m| m.rol == "leader")); //~ unknown_field did you mean role?
print(bad.reduce(|sum, m| sum + m.latenzy, 0)); //~ unknown_field did you mean latency?
bad.sort(|a, b| a.latency - b.latenc); //~ unknown_field did you mean latency?
print(bad.find(|m| true)?.membr_id); //~ unknown_field did you mean member_id?

let report = etcd.defrag();
for (step, at) in report.steps {
    print(step.outcom); //~ unknown_field did you mean outcome?
}
print(report.plan[0].reasn); //~ unknown_field did you mean reason?
print(report.after.verdic); //~ unknown_field did you mean verdict?

fn show(row) {
    print(row.verdit); //~ unknown_field did you mean verdict?
}
fn leader(c) { for m in c.status() { if m.role == "leader" { return m; } } }
for row in etcd.health() { show(row); }
print(leader(connect("prod")).raft_trem); //~ unknown_field did you mean raft_term?

let params = options(["target", "rest..."], #{ keep: 3, dry_run: false });
print(params.targt); //~ unknown_field did you mean target?
if params.dryrun { print(params.rest.len); } //~ unknown_field did you mean dry_run?

try { etcd.status(); } catch (error) {
    print(error.mesage); //~ unknown_field did you mean message?
}

let all = [];
let by_name = #{};
for row in etcd.status() { all.push(row); by_name[row.name] = row; }
print(all[0].db_sze); //~ unknown_field did you mean db_size?
print(by_name[args[0]].db_sze); //~ unknown_field did you mean db_size?
for row in by_name.values() { print(row.db_sze); } //~ unknown_field did you mean db_size?

for key in etcd.keys().filter(|k| k.vrsion > 1) { //~ unknown_field did you mean version?
    print(key.vaule); //~ unknown_field did you mean value?
}
print(etcd.get("a").valu); //~ unknown_field did you mean value?
print(run(["ls"]).stdot); //~ unknown_field did you mean stdout?
print(table(etcd.health(), ["name", "verdct"])); //~ unknown_field did you mean verdict?
print(etcd.status().sort_by("-db_sise")); //~ unknown_field did you mean db_size?
print(etcd.status().select(["name"])[0].db_size); //~ unknown_field available fields: name
etcd.rolling_restart(|member| run(["ssh", member.nmae])); //~ unknown_field did you mean name?
print(etcd.health); //~ unknown_field etcd.health(#{ … })

let newest = ();
for b in etcd.backup_list("a") { if newest == () { newest = b; } }
print(newest.tiem); //~ unknown_field did you mean time?
let counts = #{ healthy: 0 };
counts.helthy += 1; //~ unknown_field did you mean healthy?
let pairs = etcd.health().map(|r| #{ who: r.name });
print(pairs[0].name); //~ unknown_field available fields: who
let name_of = |r| r.nme; //~ unknown_field did you mean name?
name_of.call(etcd.health()[0]);

// Options.
etcd.defrag(#{ dryrun: true }); //~ invalid_argument did you mean dry_run?
run(["ls"], #{ timout: "5s" }); //~ invalid_argument did you mean timeout?
wait_until(|| true, #{ intervall: "1s" }); //~ invalid_argument did you mean interval?

let settings = #{
    keep: 10,
    dry_rn: true, //~ invalid_argument did you mean dry_run?
};
settings.wiat = "5s"; //~ invalid_argument did you mean wait?
etcd.compact(settings);

let params = options(#{ kepe: 0, dry_run: false }); //~ invalid_argument did you mean keep?
etcd.space_recover(params);

fn tidy(c, how) { c.defrag(how) }
tidy(etcd, #{ rulle: "db_free > 1MB" }); //~ invalid_argument did you mean rule?
options(#{ share: [] }); //~ invalid_argument share

const ALLOWED = ["quorum_at_rsk"];
etcd.defrag(#{ allow: ALLOWED }); //~ invalid_argument did you mean quorum_at_risk?

// Codes and words.
try { etcd.status(); } catch (e) {
    if e.code == "no_qourum" { } //~ unknown_code did you mean no_quorum?
    if "not_a_foldr" != e.code { } //~ unknown_code did you mean not_a_folder?
    if e.code in ["unreachable", "unreachabel"] { } //~ unknown_code did you mean unreachable?
    let code = e.code;
    switch code {
        "no_quorum" => 1,
        "interrupted" | "not_alowed" => 2, //~ unknown_code did you mean not_allowed?
        "compactd" if true => { //~ unknown_code did you mean compacted?
            "other"
        }
        _ => throw "no such luck",
    }
    if e.sent == "mabye" { } //~ unknown_word did you mean maybe?
}

const RETRY = ["unreachable", "conect_timeout"];
fn is_busy(error) { error.code == "change_underway" } //~ unknown_code did you mean change_under_way?
try { etcd.status(); } catch (e) {
    is_busy(e);
    RETRY.contains(e.code); //~ unknown_code did you mean connect_timeout?
}

for row in etcd.health() {
    if row.verdict == "helthy" { } //~ unknown_word did you mean healthy?
    if row.role != "Leader" { } //~ unknown_word did you mean leader?
    if row.verdict !in ["healthy", "ok"] { } //~ unknown_word possible values: healthy
    print(`${switch row.verdict { "down" => 1, "degradet" => 2, _ => 3 }}`); //~ unknown_word did you mean degraded?
}
etcd.doctor().filter(|f| f.code == "backup_odl"); //~ unknown_word did you mean backup_old?
etcd.can("restart", "a").refusals.some(|r| r.code == "quorum_at_risc"); //~ unknown_word did you mean quorum_at_risk?

// Functions and variables.
etcd.helth(); //~ unknown_function did you mean health?
etcd.health().filtr(|r| true); //~ unknown_function did you mean filter?
etcd.health()[0].name.to_uper(); //~ unknown_function did you mean to_upper?
etcd.health()[0].verdict(); //~ unknown_function verdict is a field
etcd.health().trim(); //~ unknown_function array has no function named trim
etcd.keys().some(|k| true); //~ unknown_function .to_array().some
writ_file("a", "b"); //~ unknown_function did you mean write_file?
[1].map(Fn("no_such")); //~ unknown_function no_such
etcd.keys().map(|k| k.key); //~ unused_result never runs
print(1);

let members = etcd.member_list();
const LIMIT = 1;
print(`${membrs.len()}`); //~ unknown_variable did you mean members?
members.map(|member| membr.name); //~ unknown_variable did you mean member?
totl += 1; //~ unknown_variable totl
fn f() { LIMIT } //~ unknown_variable global::LIMIT
fn g() { global::LIMT } //~ unknown_variable did you mean LIMIT?

// Numbers of arguments.
fn notify(text, level) { print(text + level); }
notify("a"); //~ wrong_number_of_arguments notify(text, level)
now(1); //~ wrong_number_of_arguments now
"a".starts_with(); //~ wrong_number_of_arguments starts_with(char), or starts_with(string)
etcd.health().len(1); //~ wrong_number_of_arguments len
read_file(); //~ wrong_number_of_arguments read_file
print(1, 2); //~ wrong_number_of_arguments print
etcd.member_remove(#{ dry_run: true }); //~ invalid_argument member is missing
etcd.get(); //~ invalid_argument key is missing
wait_until(|x| true); //~ wrong_number_of_arguments wait_until passes 0
etcd.rolling_restart(|a, b| 1); //~ wrong_number_of_arguments rolling_restart passes 1
args.map(|a, b, c| a); //~ wrong_number_of_arguments map passes 2
let add = |a, b| a + b;
add.call(1); //~ wrong_number_of_arguments definition: 2

// Types of arguments.
run("ls -l"); //~ type_mismatch words: array
let row = etcd.status()[0];
run(["echo", row.db_size]); //~ invalid_argument words
etcd.get(row); //~ type_mismatch a whole record
etcd.keys(#{ limit: row.name }); //~ invalid_argument limit should be an integer
etcd.defrag(#{ wait: row.db_size }); //~ invalid_argument not a size
etcd.get(etcd.health()); //~ invalid_argument array
sleep(row.name); //~ invalid_argument duration
sleep(true); //~ type_mismatch sleep does not accept the argument types (bool)
row.name.split(1.5); //~ type_mismatch split does not accept the argument types (float)
exit("failed: " + row.name); //~ type_mismatch exit
parse_duration("1 week"); //~ invalid_argument not a valid duration
etcd.health()["a"]; //~ type_mismatch index of an array
etcd.keys()[0]; //~ type_mismatch .first()
for x in etcd.quorum() { } //~ type_mismatch cannot loop

let params = options(#{ keep: "10", force: "no" });
let wait = "soon";
etcd.defrag(#{ wait: wait }); //~ invalid_argument soon
etcd.compact(#{ keep: params.keep }); //~ invalid_argument keep should be an integer
etcd.defrag(#{ dry_run: params.force }); //~ invalid_argument true or false
wait_until(|| etcd.health().len()); //~ type_mismatch bool
etcd.health().filter(|r| r.error); //~ type_mismatch bool

// Compared types.
let row = etcd.status()[0];
let backup = etcd.backup_list("a")[0];
let age = now() - backup.time;
row.db_size > "big"; //~ type_mismatch "big"
"2 gigs" <= row.db_size; //~ type_mismatch "2 gigs"
row.db_size > "1s"; //~ type_mismatch duration
etcd.health()[0].latency > "2GB"; //~ type_mismatch size
age > 86400; //~ type_mismatch "86400s"
age > 24 * 3600; //~ type_mismatch "86400s"
age > options(#{ max_age: 3600 }).max_age; //~ type_mismatch "3600s"
backup.time > "24h"; //~ type_mismatch now() - time
backup.time < 86400; //~ type_mismatch time
row.version > 3.5; //~ type_mismatch not a size
row.name > 3; //~ type_mismatch not a size
row.raft_term > "10"; //~ type_mismatch to_int
row.db_size == "2GB"; //~ type_mismatch never equal
backup.verified == "true"; //~ type_mismatch without quotes
etcd.health() > 2; //~ type_mismatch .len()
if row.error { } //~ type_mismatch condition
now() + 3600; //~ type_mismatch "3600s"
row.name * 2; //~ type_mismatch does not accept the types (string, int)
switch row.raft_term { "1" => 1, _ => 2 } //~ type_mismatch this case

// Results that do not exist.
let text = " 5 ".trim(); //~ no_result in place
let rows = etcd.health();
for r in rows.sort(|a, b| 0) { } //~ no_result sort
print(run(["date"]).stdout.trim().len()); //~ no_result trim
let code = exit(1); //~ no_result exit
let done = sleep(1); //~ no_result sleep
args.map(|word| word.replace("a", "b")); //~ no_result replace
if print("a") { } //~ no_result print
print(`${rows.reverse()}`); //~ no_result reverse
rows = rows.push(1); //~ no_result push
fn report(x) { print(x); }
fn count(rows) { let n = rows.len(); }
let reported = report(1); //~ no_result report
if count(rows) > 1 { } //~ no_result end the function
fn clean(unknown) { let word = unknown.trim(); word } //~ no_result trim

// Capabilities: these scripts have maintain, exec, and one webhook host.
etcd.member_remove("a"); //~ not_allowed --allow membership
let other = connect("b");
other.put("a", "b", #{ dry_run: args.len() > 0 }); //~ not_allowed --allow write
fn save() { etcd.snapshot_save("a.db") } //~ not_allowed --allow snapshot
save();
write_file("a", "b"); //~ not_allowed --allow files
webhook("https://other.example.com/a", 1); //~ not_allowed --allow webhook=https://other.example.com

// The remaining scripts are correct.
etcd.member_remove("a", #{ dry_run: true });
let how = #{ dry_run: true };
etcd.member_replace("a", how);
fn test_it() { etcd.sandbox_start(); }
webhook("https://hooks.example.com/a", #{ text: "a" });
webhook(read_file("url"), "a", #{ headers: #{ a: "b" } }).status == 200;

let params = options(#{ limit: "2GB", max_age: "24h", wait: 30 });
for row in etcd.status() {
    if row.db_size > params.limit || row.db_size > "500m" || row.db_size / 1000000 > 500 || row.db_size * 1.5 > "1GiB" { }
    if row.db_size != () && row.error == () && row.version >= "3.5" { }
}
let age = now() - etcd.backup_list("a")[0].time;
if age > params.max_age || age / 1000000000 > 86400 || age > 0 || age > "30m" || age > 5e10 { }
sleep(params.wait); sleep(age); print(etcd.backup_list("a", #{ at: now() - "1h" }));

let deadline = now() + "5min";
while now() < deadline { sleep(min(deadline - now(), parse_duration("1s"))); }
let total = 0;
for row in etcd.status() { total += row.db_size; }
print(format_size(total) + " " + total + (total > "1m"));

let x = 1;
for row in etcd.health() { if x != 1 { print(x.name); } x = row; }

let last = ();
let show = || last.name;
last = etcd.health()[0];
show.call();

let row = etcd.health()[0];
row.note = "mine";
row["more"] = 1;
row.set("third", 2);
row += #{ fourth: 1 };
row.mixin(#{ fifth: 1 });
print(row.note + row.more + row.third + row.fourth + row.fifth);

let rows = etcd.health();
rows.for_each(|| this.seen = true);
rows[0].marked = 1;
print(rows[1].seen && rows[1].marked == 1);
print(rows.map(|| this.name).filter(|name, at| at > 0 && name.len > 1));

fn label(row) { if "verdict" in row { row.verdict } else { row.get("alarm") ?? "" } }
label(etcd.status()[0]);

fn size(x) { if type_of(x) == "array" { x.len() } else { x.abs() } }
size(1);
fn pick(which) { if which == "all" { 0 } else { which } }
pick(3);

try { throw #{ code: "mine", extra: 1 }; } catch (e) { print(e.extra); e.code == "mine"; e.code == "no_quorum"; }
try { throw "text"; } catch (e) { if type_of(e) == "string" { e.contains("x"); e.len; e == "text"; "a" + e; } else { e.line; } }

let params = options(["member"], #{ notify: (), members: (), dry_run: false });
params.remove("notify");
params.remove("member");
params.members = params.members.split(",");
etcd.defrag(params);
params.later = 1;

let how = if args.len() > 0 { #{ keep: 1 } } else { #{ rule: "db_free > 1MB" } };
if args.len() > 0 { etcd.compact(how) } else { etcd.defrag(how) }

let word = " a ";
word.trim();
let limit = "x";
limit.replace("x", "1GB");
5 > limit;
let sorted = [2, 1];
sorted.sort();
print(sorted[0] + word.len());

let counter = #{ n: 0, add: |by| { this.n += by; this.last = by; } };
counter.add(2);
print(counter.last);
fn mark() { this.marked = true; }
let row = etcd.quorum();
row.mark();
print(row.marked);

fn depth(tree) { if tree.children.is_empty() { 1 } else { 1 + depth(tree.children[0]) } }
let tree = #{ children: [] };
for n in 0..5 { tree = #{ children: [tree], left: tree, right: tree }; }
print(depth(tree));

let data = parse_json(read_file("a.json"));
for item in data.items { print(item.whatever.deep[0] > 1); }
print(etcd.kube_get("pod", "a").metadata.name);

let groups = #{};
for row in etcd.health() {
    if row.verdict !in groups { groups[row.verdict] = []; }
    groups[row.verdict].push(row.name);
}
print(groups.healthy.join(", "));
for name in groups.keys() { print(groups[name].len()); }

let found = loop { break etcd.health(); };
print(found[0].name);
let level = switch found[0].verdict { "healthy" | "not_reached" => 0, "down" if true => 2, _ => 1 };
exit(level);

let value = etcd.get("a")?.value ?? "none";
if value == "on" || value.len() > 3 || value.to_int() > 2 { print(value.as_string()); }

let state = "unknown";
for row in etcd.health() { if row.verdict != state { state = row.verdict; } }

let names = [];
push(names, etcd.health()[0]);
names += etcd.health();
names += etcd.health()[0];
print(names[0].verdict);
let mixed = [1, "a", #{ b: 1 }];
print(mixed[2].b);

fn retry(action) { for n in 0..3 { try { return action.call(); } catch (e) { if !e.retryable { throw e; } } } }
print(retry(|| etcd.quorum()).verdict);
retry(|| print("a"));

fn or_fail(value) { value ?? exit(1) }
fn nothing() { }
if nothing() == () { print(or_fail(etcd.get("a")).key); }
etcd.rolling_restart(|member| print(member.name), #{ settle: 5 });

let started = timestamp();
let n = -1;
n *= 2.5;
print(started.elapsed > 1.5 && n < 0 && 'a' < "b" && "ab"[0] == 'a' && (1..3).contains(2) && 1 == 1.0);
for c in "abc".chars() { print(c.to_upper()); }

let biggest = etcd.status().reduce(|best, row| if best == () || row.db_size > best.db_size { row } else { best });
print(biggest.name);
print(etcd.keys().map(|k| k.key).filter(|k| k.len() > 1).len() + etcd.keys().first().version);
print(table(etcd.status().sort_by("-db_size").select("name, db_size")));

fn name_of(row) { row.name }
print(etcd.health().map(name_of) + etcd.status().map(Fn("name_of")));
let add = |a, b| a + b;
print(add.curry(1).call(2));

let text = "";
for row in etcd.health() { text += row.name; text += 1; text += '\n'; }
if confirm(text) && ask("Who?") == "me" && file_exists("a") { wait_until(|| etcd.quorum().verdict == "healthy", "1min"); }

// Multiple clusters.
let fleet = connect(#{ profiles: "prod-*", label: ["env=prod"] });
for one in fleet.quorum() {
    if one.cluster_state != "fine" { print(`${one.cluster}: ${one.error} ${one.tolerance}`); }
    print(one.clster); //~ unknown_field did you mean cluster?
}
fleet.member_list(); //~ invalid_argument works on one cluster at a time
print(etcd.health()[0].cluster); //~ unknown_field available fields
