package main

import (
	"encoding/json"
	"fmt"
	"maps"
	"net/http"
	"slices"
	"strconv"
	"strings"
	"sync"
)

// object is a thing as the API shows it.
type object = map[string]any

// polls is how often an action is asked for until it has happened.
const polls = 2

// hetzner is the part of Hetzner Cloud's API that its Terraform provider calls for our modules. It keeps what it is told, refuses what the cloud
// refuses, and takes its time.
type hetzner struct {
	sync.Mutex
	last      int
	things    map[string]map[string]object // by kind as in the path, and id
	actions   map[int]func()               // what happens once an action has been polled often enough
	polled    map[int]int
	log       []string // every change that was asked for: method, path, and name
	trouble   []refusal
	addresses int
	machines  machines
	stock     map[string][]string // the locations that have each server type
	images    []string
}

// machines are what runs where the cloud has servers.
type machines interface {
	start(name, address, userData string)
	end(name string)
	// publish gives them the A records of the zone.
	publish(addresses map[string][]string)
}

// refusal is an answer that the next request of that method and path gets in place of its own.
type refusal struct {
	method, path string
	status       int
	code         string
}

func newHetzner(machines machines) *hetzner {
	return &hetzner{things: map[string]map[string]object{}, actions: map[int]func(){}, polled: map[int]int{}, machines: machines,
		images: []string{"debian-12", "debian-13"},
		stock:  map[string][]string{"cx23": {"nbg1", "hel1"}, "cpx11": {"ash"}, "cpx12": {"nbg1", "hel1", "sin"}, "cx33": {"nbg1", "hel1", "ash", "sin"}},
	}
}

var location = object{"id": 1, "name": "", "network_zone": "eu-central", "country": "DE", "city": "", "description": "", "latitude": 0, "longitude": 0}

func (h *hetzner) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	h.Lock()
	defer h.Unlock()
	var body object
	if r.Body != nil {
		_ = json.NewDecoder(r.Body).Decode(&body) // Most have none.
	}
	answer, refused := h.answer(r, body)
	w.Header().Set("Content-Type", "application/json")
	if refused != nil {
		w.WriteHeader(refused.status)
		answer = object{"error": object{"code": refused.code, "message": refused.path}}
	}
	_ = json.NewEncoder(w).Encode(answer)
}

func (h *hetzner) answer(r *http.Request, body object) (object, *refusal) {
	if r.Header.Get("Authorization") != "Bearer "+token {
		return nil, refuse(401, "unauthorized", "another token than the test's")
	}
	path := strings.Trim(r.URL.Path, "/")
	if r.Method != http.MethodGet {
		name, _ := body["name"].(string)
		h.log = append(h.log, strings.TrimSpace(r.Method+" "+path+" "+name))
	}
	for i, trouble := range h.trouble {
		if trouble.method == r.Method && strings.HasPrefix(path, trouble.path) {
			h.trouble = slices.Delete(h.trouble, i, i+1)
			return nil, &trouble
		}
	}
	parts := strings.Split(path, "/")
	if len(parts) >= 3 && parts[0] == "zones" {
		defer h.publish()
		return h.record(r.Method, parts, body)
	}
	switch kind := parts[0]; {
	case kind == "server_types" || kind == "images":
		return h.catalogue(kind, r.URL.Query().Get("name")), nil
	case kind == "ssh_keys": // The account has a key of every name.
		return object{kind: []object{{"id": 1, "name": r.URL.Query().Get("name")}}}, nil
	case kind == "actions":
		return h.poll(r.URL.Query()["id"]), nil
	case len(parts) == 1 && r.Method == http.MethodGet:
		return h.list(kind, r.URL.Query().Get("name"), r.URL.Query().Get("label_selector")), nil
	case len(parts) == 1 && r.Method == http.MethodPost:
		return h.create(kind, body)
	}
	thing := h.things[parts[0]][parts[1]]
	if thing == nil {
		return nil, refuse(404, "not_found", path)
	}
	if len(parts) == 4 {
		return h.act(parts[0], thing, parts[3], body)
	}
	switch r.Method {
	case http.MethodPut:
		for field, value := range body {
			thing[field] = value
		}
	case http.MethodDelete:
		return h.delete(parts[0], thing)
	}
	return object{singular(parts[0]): h.shown(parts[0], thing)}, nil
}

func refuse(status int, code, why string) *refusal {
	return &refusal{status: status, code: code, path: why}
}

func singular(kind string) string { return strings.TrimSuffix(kind, "s") }

// catalogue lists the server types or images, or finds one by its name.
func (h *hetzner) catalogue(kind, name string) object {
	found := []object{}
	add := func(id int, thing object) {
		if thing["id"], thing["architecture"] = id+1, "x86"; name == "" || thing["name"] == name {
			found = append(found, thing)
		}
	}
	if kind == "images" {
		for id, image := range h.images {
			add(id, object{"name": image, "type": "system", "status": "available", "labels": object{}, "os_flavor": "debian"})
		}
		return object{kind: found}
	}
	for id, serverType := range slices.Sorted(maps.Keys(h.stock)) {
		offers := []object{}
		for _, place := range []string{"ash", "hel1", "nbg1", "sin"} {
			offers = append(offers, object{"id": 1, "name": place, "available": slices.Contains(h.stock[serverType], place)})
		}
		add(id, object{"name": serverType, "locations": offers})
	}
	return object{kind: found}
}

func (h *hetzner) list(kind, name, selector string) object {
	found := []object{}
	for _, thing := range h.things[kind] {
		if (name == "" || thing["name"] == name) && (selector == "" || selects(selector, thing)) {
			found = append(found, h.shown(kind, thing))
		}
	}
	return object{kind: found}
}

// selects reports whether a thing has all labels of a selector such as `a=1,b=2`.
func selects(selector string, thing object) bool {
	return !slices.ContainsFunc(strings.Split(selector, ","), func(one string) bool {
		label, value, _ := strings.Cut(one, "=")
		return thing["labels"].(object)[label] != value
	})
}

// shown is a thing as it is now: firewalls find servers by labels.
func (h *hetzner) shown(kind string, thing object) object {
	if kind == "servers" {
		firewalls := []object{}
		for _, firewall := range h.firewalls(thing) {
			firewalls = append(firewalls, object{"id": firewall["id"], "status": "applied"})
		}
		thing["public_net"].(object)["firewalls"] = firewalls
	}
	return thing
}

// firewalls are those that a server is behind.
func (h *hetzner) firewalls(server object) []object {
	var found []object
	for _, firewall := range h.things["firewalls"] {
		for _, to := range firewall["applied_to"].([]any) {
			selector := to.(object)["label_selector"].(object)["selector"].(string)
			if selects(selector, server) {
				found = append(found, firewall)
			}
		}
	}
	return found
}

func (h *hetzner) action(command string, happens func()) object {
	h.last++
	h.actions[h.last] = happens
	return object{"id": h.last, "command": command, "status": "running", "progress": 0, "started": "2026-01-01T00:00:00+00:00", "resources": []object{}}
}

func (h *hetzner) poll(ids []string) object {
	actions := []object{}
	for _, text := range ids {
		id, _ := strconv.Atoi(text)
		status := "running"
		if h.polled[id]++; h.polled[id] >= polls {
			status = "success"
			if h.polled[id] == polls {
				h.actions[id]()
			}
		}
		actions = append(actions, object{"id": id, "status": status, "started": "2026-01-01T00:00:00+00:00", "resources": []object{}})
	}
	return object{"actions": actions}
}

func (h *hetzner) create(kind string, body object) (object, *refusal) {
	for _, thing := range h.things[kind] {
		if thing["name"] == body["name"] {
			return nil, refuse(409, "uniqueness_error", fmt.Sprint(body["name"], " is taken"))
		}
	}
	h.last++
	id := h.last
	thing := object{"id": id, "name": body["name"], "labels": object{}, "created": "2026-01-01T00:00:00+00:00", "protection": object{"delete": false}}
	if labels, told := body["labels"].(object); told {
		thing["labels"] = labels
	}
	answer := object{singular(kind): thing}
	switch kind {
	case "primary_ips":
		thing["type"], thing["auto_delete"], thing["assignee_type"], thing["dns_ptr"] = body["type"], body["auto_delete"], "server", []object{}
		h.addresses++
		thing["ip"] = fmt.Sprintf("192.0.2.%d", h.addresses)
		if body["type"] == "ipv6" {
			thing["ip"] = fmt.Sprintf("2001:db8:%x::/64", id)
		}
		thing["location"] = at(body["location"])
	case "placement_groups":
		thing["type"], thing["servers"] = body["type"], []int{}
	case "firewalls":
		thing["rules"], thing["applied_to"] = rules(body["rules"]), body["apply_to"]
		answer["actions"] = []object{h.action("apply_firewall", func() {})}
	case "servers":
		if refused := h.createServer(thing, body); refused != nil {
			return nil, refused
		}
		answer["action"] = h.action("create_server", func() { thing["status"] = "running" })
		answer["next_actions"] = []object{h.action("start_server", func() {
			h.machines.start(thing["name"].(string), ipv4(thing), thing["user_data"].(string))
		})}
	default:
		return nil, refuse(404, "not_found", "the simulation knows no "+kind)
	}
	if h.things[kind] == nil {
		h.things[kind] = map[string]object{}
	}
	h.things[kind][strconv.Itoa(id)] = thing
	return answer, nil
}

func ipv4(server object) string { return server["public_net"].(object)["ipv4"].(object)["ip"].(string) }

func at(name any) object {
	place := object{}
	for field, value := range location {
		place[field] = value
	}
	place["name"] = name
	return place
}

func rules(given any) []any {
	list, _ := given.([]any)
	for _, rule := range list {
		for _, addresses := range []string{"source_ips", "destination_ips"} {
			if rule.(object)[addresses] == nil {
				rule.(object)[addresses] = []string{}
			}
		}
	}
	return list
}

// nameIn resolves a reference to the catalogue, which is an id or a name.
func (h *hetzner) nameIn(kind string, reference any) string {
	for _, thing := range h.catalogue(kind, "")[kind].([]object) {
		if fmt.Sprint(thing["id"]) == fmt.Sprint(reference) {
			return thing["name"].(string)
		}
	}
	return fmt.Sprint(reference)
}

// createServer fills in a server, and gives it the addresses it asks for.
func (h *hetzner) createServer(server, body object) *refusal {
	userData, _ := body["user_data"].(string)
	if len(userData) > 32<<10 {
		return refuse(422, "invalid_input", "user_data is longer than 32 KiB")
	}
	serverType, image := h.nameIn("server_types", body["server_type"]), h.nameIn("images", body["image"])
	if !slices.Contains(h.stock[serverType], body["location"].(string)) {
		return refuse(412, "resource_unavailable", serverType+" is not available there")
	}
	net := body["public_net"].(object)
	var addresses []object
	for _, family := range []string{"ipv4", "ipv6"} {
		address := h.things["primary_ips"][fmt.Sprint(net[family])]
		if address == nil || address["assignee_id"] != nil || address["location"].(object)["name"] != body["location"] {
			return refuse(422, "invalid_input", fmt.Sprint(family, " ", net[family], " is not there, or not free, or elsewhere"))
		}
		addresses = append(addresses, address)
	}
	for _, address := range addresses {
		address["assignee_id"] = server["id"]
	}
	group := h.things["placement_groups"][fmt.Sprint(body["placement_group"])]
	if group == nil {
		return refuse(422, "invalid_input", "there is no such placement group")
	}
	server["status"] = "initializing"
	server["user_data"] = userData // The cloud does not show it; the provider does not look.
	server["ssh_keys"] = body["ssh_keys"]
	server["placement_group"] = group
	server["location"] = at(body["location"])
	server["server_type"] = object{"id": 1, "name": serverType, "architecture": "x86"}
	server["image"] = object{"id": 1, "name": image, "type": "system", "status": "available", "labels": object{}}
	server["protection"] = object{"delete": false, "rebuild": false}
	server["public_net"] = object{
		"ipv4": object{"id": addresses[0]["id"], "ip": addresses[0]["ip"]}, "ipv6": object{"id": addresses[1]["id"], "ip": addresses[1]["ip"], "dns_ptr": []object{}}, "floating_ips": []int{},
	}
	return nil
}

func (h *hetzner) act(kind string, thing object, command string, body object) (object, *refusal) {
	happens := func() {}
	switch kind + " " + command {
	case "servers shutdown":
		happens = func() { thing["status"] = "off" }
	case "primary_ips change_dns_ptr":
		thing["dns_ptr"] = []object{}
		if body["dns_ptr"] != nil {
			thing["dns_ptr"] = []object{{"ip": body["ip"], "dns_ptr": body["dns_ptr"]}}
		}
	case "firewalls set_rules":
		thing["rules"] = rules(body["rules"])
		return object{"actions": []object{h.action(command, happens)}}, nil
	case "firewalls apply_to_resources":
		thing["applied_to"] = append(thing["applied_to"].([]any), body["apply_to"].([]any)...)
		return object{"actions": []object{h.action(command, happens)}}, nil
	case "firewalls remove_from_resources":
		gone, _ := json.Marshal(body["remove_from"])
		thing["applied_to"] = slices.DeleteFunc(thing["applied_to"].([]any), func(to any) bool {
			return strings.Contains(string(gone), to.(object)["label_selector"].(object)["selector"].(string))
		})
		return object{"actions": []object{h.action(command, happens)}}, nil
	default:
		return nil, refuse(404, "not_found", "the simulation has no action "+command+" of "+kind)
	}
	return object{"action": h.action(command, happens)}, nil
}

func (h *hetzner) delete(kind string, thing object) (object, *refusal) {
	id := fmt.Sprint(thing["id"])
	switch kind {
	case "primary_ips":
		if thing["assignee_id"] != nil {
			return nil, refuse(422, "must_be_unassigned", "the address is a server's")
		}
	case "firewalls":
		if len(thing["applied_to"].([]any)) > 0 {
			return nil, refuse(422, "resource_in_use", "the firewall is applied")
		}
	case "servers":
		h.machines.end(thing["name"].(string))
		for _, address := range h.things["primary_ips"] {
			if fmt.Sprint(address["assignee_id"]) == id {
				address["assignee_id"] = nil
			}
		}
	}
	delete(h.things[kind], id)
	return object{"action": h.action("delete", func() {})}, nil
}

// record answers for `zones/ZONE/rrsets[/NAME/TYPE[/actions/ACTION]]`.
func (h *hetzner) record(method string, parts []string, body object) (object, *refusal) {
	if h.things["rrsets"] == nil {
		h.things["rrsets"] = map[string]object{}
	}
	if method == http.MethodPost && len(parts) == 3 {
		id := fmt.Sprint(body["name"], "/", body["type"])
		if h.things["rrsets"][id] != nil {
			return nil, refuse(409, "uniqueness_error", id+" is there")
		}
		h.things["rrsets"][id] = object{
			"id": id, "name": body["name"], "type": body["type"], "ttl": body["ttl"], "records": body["records"], "labels": object{}, "protection": object{"change": false}, "zone": 1,
		}
		return object{"rrset": h.things["rrsets"][id], "action": h.action("create_rrset", func() {})}, nil
	}
	id := parts[3] + "/" + parts[4]
	thing := h.things["rrsets"][id]
	switch {
	case thing == nil:
		return nil, refuse(404, "not_found", id)
	case method == http.MethodDelete:
		delete(h.things["rrsets"], id)
		return object{"action": h.action("delete_rrset", func() {})}, nil
	case method == http.MethodPost:
		for field, value := range body { // set_records, change_ttl
			thing[field] = value
		}
		return object{"action": h.action(parts[6], func() {})}, nil
	}
	return object{"rrset": thing}, nil
}

func (h *hetzner) publish() {
	addresses := map[string][]string{}
	for _, set := range h.things["rrsets"] {
		for _, record := range set["records"].([]any) {
			if name := set["name"].(string); set["type"] == "A" {
				addresses[name] = append(addresses[name], record.(object)["value"].(string))
			}
		}
	}
	h.machines.publish(addresses)
}
